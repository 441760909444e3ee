// Tests the shared memory budget for request bodies. Bodies over it wait unread and are eventually rejected.
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import fastify, { type FastifyInstance } from "fastify";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { limitBodies } from "../../../src/gateway/http/body-budget.js";
import { HttpProblem } from "../../../src/gateway/http/problem.js";

const KIB = 1024;
const BODY = "x".repeat(60 * KIB);

let app: FastifyInstance;
let url: URL;
let receivedNames: string[];
let releaseResponses: () => void;
let responsesReleased: Promise<void>;

/** A pace check so infrequent that it never runs during a test. */
const NO_PACE_CHECK = { graceBytes: KIB, minBytesPerCheck: KIB, checkIntervalMs: 60_000 };

async function serve(maxBytes: number, waitMs = 60_000, pace = NO_PACE_CHECK): Promise<void> {
  app = fastify({ bodyLimit: 100 * KIB, forceCloseConnections: true });
  app.setErrorHandler((error, _request, reply) => {
    void reply.code(error instanceof HttpProblem ? error.status : 500).send();
  });
  limitBodies(app, { maxBytes, waitMs, ...pace });
  app.get("/ping", () => "pong");
  app.post<{ Params: { name: string } }>("/:name", async ({ params }) => {
    receivedNames.push(params.name);
    await responsesReleased;
    return "done";
  });
  url = new URL(await app.listen({ host: "127.0.0.1", port: 0 }));
}

async function post(name: string, body = BODY): Promise<number> {
  const headers = { "content-type": "text/plain" };
  const { status } = await fetch(new URL(name, url), { method: "POST", body, headers });
  return status;
}

/** Declares a body of `length` bytes but sends only the first `sentBytes`. */
async function startUpload(name: string, sentBytes: number, length = BODY.length) {
  const socket = connect(Number(url.port), url.hostname);
  sockets.push(socket);
  socket.on("error", () => undefined);
  let received = "";
  socket.on("data", (data: Buffer) => (received += data.toString()));
  await once(socket, "connect");
  socket.write(
    `POST /${name} HTTP/1.1\r\nhost: x\r\ncontent-type: text/plain\r\ncontent-length: ${length}\r\n\r\n`,
  );
  socket.write("x".repeat(sentBytes));
  return {
    sendRest: () => socket.write("x".repeat(length - sentBytes)),
    status: () =>
      vi
        .waitFor(() => expect(received).toMatch(/^HTTP/), 10_000)
        .then(() => Number(received.slice(9, 12))),
  };
}

const sockets: Socket[] = [];
beforeEach(() => {
  receivedNames = [];
  responsesReleased = new Promise((resolve) => (releaseResponses = resolve));
});
afterEach(async () => {
  for (const socket of sockets.splice(0)) socket.destroy();
  releaseResponses();
  await app.close();
});

describe("request bodies", () => {
  test("wait while the budget is exhausted, without blocking requests that have no body", async () => {
    await serve(100 * KIB);
    const first = post("first");
    await vi.waitFor(() => expect(receivedNames).toEqual(["first"]));
    const second = post("second");
    expect((await fetch(new URL("ping", url))).status).toBe(200);
    expect(receivedNames).toEqual(["first"]);
    releaseResponses();
    expect(await Promise.all([first, second])).toEqual([200, 200]);
    expect(receivedNames).toEqual(["first", "second"]);
  });

  test("are rejected when they have waited too long", async () => {
    await serve(100 * KIB, 50);
    const first = post("first");
    await vi.waitFor(() => expect(receivedNames).toEqual(["first"]));
    expect(await post("second")).toBe(503);
    releaseResponses();
    expect(await first).toBe(200);
    expect(receivedNames).toEqual(["first"]);
  });

  test("hold no budget if the client disconnects before sending", async () => {
    await serve(100 * KIB);
    releaseResponses();
    const socket = connect(Number(url.port), url.hostname);
    await once(socket, "connect");
    socket.write(`POST /half HTTP/1.1\r\nhost: x\r\ncontent-length: ${BODY.length}\r\n\r\n`);
    socket.destroy();
    expect(await post("whole")).toBe(200);
  });

  test("are read one at a time if each exceeds the whole budget", async () => {
    await serve(10 * KIB);
    releaseResponses();
    expect(await Promise.all([post("one"), post("other")])).toEqual([200, 200]);
  });
});

describe("slow request bodies", () => {
  test("do not block others with bytes that are only declared", async () => {
    await serve(100 * KIB);
    releaseResponses();
    for (const name of ["slow", "slower", "slowest"]) await startUpload(name, 5 * KIB);

    expect(await post("fast")).toBe(200);
    expect(receivedNames).toEqual(["fast"]);
  });

  test("do not deadlock when none has enough budget to finish", async () => {
    await serve(100 * KIB);
    releaseResponses();
    const uploads = [];
    for (const name of ["a", "b", "c", "d"]) uploads.push(await startUpload(name, 40 * KIB));

    for (const one of uploads) one.sendRest();

    expect(await Promise.all(uploads.map((one) => one.status()))).toEqual([200, 200, 200, 200]);
  });

  test("do not block a small body, even if they use the whole budget", async () => {
    await serve(100 * KIB);
    const large = post("large");
    await vi.waitFor(() => expect(receivedNames).toEqual(["large"]));
    await startUpload("waits", 50 * KIB);

    const small = post("small", "x");
    await vi.waitFor(() => expect(receivedNames).toEqual(["large", "small"]));

    releaseResponses();
    expect(await Promise.all([large, small])).toEqual([200, 200]);
  });

  test("time out and release their budget if they stall while holding much of it", async () => {
    await serve(100 * KIB, 60_000, {
      graceBytes: 10 * KIB,
      minBytesPerCheck: KIB,
      checkIntervalMs: 50,
    });
    const slow = await startUpload("slow", 50 * KIB);
    const smallUpload = await startUpload("patient", 5 * KIB);

    expect(await slow.status()).toBe(408);

    releaseResponses();
    expect(await Promise.all([post("one"), post("other")])).toEqual([200, 200]);
    smallUpload.sendRest();
    expect(await smallUpload.status()).toBe(200);
  });

  test("release their budget if they exceed the size limit", async () => {
    await serve(100 * KIB);
    releaseResponses();
    const chunked = (bytes: number) =>
      new ReadableStream({
        pull: (controller) => {
          controller.enqueue(Buffer.alloc(bytes / 2));
          if ((bytes -= bytes / 2) < KIB) controller.close();
        },
      });
    for (let n = 0; n < 5; n += 1) {
      const headers = { "content-type": "text/plain" };
      const init = { method: "POST", body: chunked(180 * KIB), headers, duplex: "half" } as const;
      const response = await fetch(new URL("large", url), init).catch(() => undefined);
      expect(response?.status).not.toBe(200);
    }
    expect(await Promise.all([post("one"), post("other")])).toEqual([200, 200]);
  });
});
