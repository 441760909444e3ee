// Tests that the real server disconnects slow senders and readers while it serves other clients.
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { afterEach, expect, test, vi } from "vitest";
import { FakeMesh, type FakeMeshOptions } from "../../support/gateway/fake-mesh.js";

const MIB = 1_048_576;

let mesh: FakeMesh | undefined;
const sockets: Socket[] = [];
afterEach(async () => {
  for (const socket of sockets.splice(0)) socket.destroy();
  await mesh?.close();
  mesh = undefined;
});

async function startListening(options: FakeMeshOptions): Promise<URL> {
  mesh = await FakeMesh.start(options);
  return new URL(await mesh.listen());
}

/** Opens a connection without reading from it. */
async function openConnection(url: URL, localAddress = "127.0.0.1"): Promise<Socket> {
  const socket = connect({ port: Number(url.port), host: url.hostname, localAddress });
  sockets.push(socket);
  socket.on("error", () => undefined);
  await once(socket, "connect");
  return socket;
}

async function submit(url: URL): Promise<number> {
  const headers = { "content-type": "application/json" };
  const body = JSON.stringify({ type: "process" });
  return (await fetch(new URL("/tasks", url), { method: "POST", body, headers })).status;
}

/** Requests a response of several megabytes, through a batch whose data is echoed, and does not read it. */
async function postBatchWithoutReading(url: URL, from?: string, length = 24): Promise<Socket> {
  const socket = await openConnection(url, from);
  const body = JSON.stringify(
    Array.from({ length }, () => ({ type: "process", data: "x".repeat(MIB / 2) })),
  );
  socket.write(
    `POST /tasks/batch HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: ${body.length}\r\n\r\n`,
  );
  socket.write(body);
  await once(socket, "readable");
  return socket;
}

/** Reads the rest of the response, and returns its size and whether it is complete. */
async function readRemainder(
  socket: Socket,
): Promise<{ readonly bytes: number; readonly isComplete: boolean }> {
  let text = "";
  socket.on("data", (data: Buffer) => (text += data.toString("latin1")));
  socket.resume();
  const contentLength = (): number => Number(/content-length: (\d+)/i.exec(text)?.[1] ?? Infinity);
  const bytes = (): number => text.length - text.indexOf("\r\n\r\n") - 4;
  const closed = once(socket, "close").then(() => undefined);
  await Promise.race([closed, vi.waitFor(() => expect(bytes()).toBe(contentLength()), 20_000)]);
  return { bytes: bytes(), isComplete: bytes() === contentLength() };
}

test("an incomplete request times out, even if it is small", async () => {
  const url = await startListening({ serverLimits: { requestTimeoutMs: 200 } });
  const socket = await openConnection(url);
  let received = "";
  socket.on("data", (data: Buffer) => (received += data.toString()));
  socket.write("POST /tasks HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n");
  socket.write("content-length: 100\r\n\r\n{");

  await once(socket, "close");

  expect(received).toMatch(/^HTTP\/1.1 408 /);
  expect(await submit(url)).toBe(201);
});

test("a malformed request does not write an error into a response in progress", async () => {
  const socket = await openConnection(await startListening({}));
  let received = "";
  socket.on("data", (data: Buffer) => (received += data.toString()));
  socket.write("GET /events HTTP/1.1\r\nhost: x\r\n\r\n");
  await vi.waitFor(() => expect(received).toMatch(/^HTTP\/1.1 200 /));

  socket.write("\0\r\n\r\n");
  await once(socket, "close");

  expect(received).not.toContain("malformed_request");
});

test("a slow client can read all of a large response", async () => {
  const url = await startListening({});
  const socket = await postBatchWithoutReading(url);

  const { bytes, isComplete } = await readRemainder(socket);

  expect(isComplete).toBe(true);
  expect(bytes).toBeGreaterThan(12 * MIB);
});

test("a large response that is not read is aborted", async () => {
  const url = await startListening({ serverLimits: { stallMs: 200 } });
  const socket = await postBatchWithoutReading(url);
  await vi.waitFor(async () => expect(await countConnections()).toBe(0), 10_000);

  expect((await readRemainder(socket)).isComplete).toBe(false);
});

test("unread responses over the memory budget are aborted, oldest first", async () => {
  const url = await startListening({
    limits: { bodiesBytes: 20 * MIB },
    serverLimits: { waitLimitMs: 0 },
  });
  const oldest = await postBatchWithoutReading(url);
  const next = await postBatchWithoutReading(url);

  expect((await readRemainder(oldest)).isComplete).toBe(false);
  expect((await readRemainder(next)).isComplete).toBe(true);
});

const readLargeTask = (url: URL) =>
  fetch(new URL(`/tasks/${mesh?.tasks.keys().next().value}`, url));

test("over the budget, a slow client's next read is rejected, and its responses are completed", async () => {
  const url = await startListening({
    limits: { bodiesBytes: MIB },
    serverLimits: { waitLimitMs: 0 },
  });
  const unread = await postBatchWithoutReading(url);

  const rejected = await readLargeTask(url);

  expect(rejected.status).toBe(503);
  const problem = await rejected.text();
  expect(problem).toContain('"code":"overloaded"');
  expect(problem).toContain("limits.bodiesBytes");
  expect((await readRemainder(unread)).isComplete).toBe(true);
  expect((await (await readLargeTask(url)).text()).length).toBeGreaterThan(MIB / 2);
});

test("a burst of responses may exceed the budget until they are overdue", async () => {
  const url = await startListening({
    limits: { bodiesBytes: MIB },
    serverLimits: { waitLimitMs: 600_000 },
  });
  const unread = await postBatchWithoutReading(url);

  expect((await (await readLargeTask(url)).text()).length).toBeGreaterThan(MIB / 2);
  expect((await readRemainder(unread)).isComplete).toBe(true);
});

test("the client with the most unread bytes makes room, although another's response is older", async () => {
  const url = await startListening({
    limits: { bodiesBytes: 40 * MIB },
    serverLimits: { waitLimitMs: 0 },
  });
  const light = await postBatchWithoutReading(url, "127.0.0.2");
  const heavy = await postBatchWithoutReading(url, "127.0.0.3", 48);
  const next = await postBatchWithoutReading(url);

  const responses = await Promise.all([light, heavy, next].map(readRemainder));

  expect(responses.map(({ isComplete }) => isComplete)).toEqual([true, false, true]);
});

test("a response to a client that has left holds no budget", async () => {
  mesh = await FakeMesh.start({ limits: { bodiesBytes: MIB }, serverLimits: { waitLimitMs: 0 } });
  let lateResponse: string | undefined;
  const addresses: string[] = [];
  mesh.app.addHook("preHandler", async (request, reply) => {
    // A socket keeps its address after closing only if it was read, as authentication does.
    addresses.push(request.ip);
    const response = lateResponse;
    lateResponse = undefined;
    if (response === undefined) return;
    await once(reply.raw.destroy(), "close");
    await reply.type("application/json").send(response);
  });
  const url = new URL(await mesh.listen());
  await readRemainder(await postBatchWithoutReading(url, undefined, 1));
  lateResponse = await (await readLargeTask(url)).text();

  await expect(readLargeTask(url)).rejects.toThrow("fetch failed");

  expect((await (await readLargeTask(url)).text()).length).toBeGreaterThan(MIB / 2);
  expect(new Set(addresses).size).toBe(1);
});

function countConnections(): Promise<number> {
  return new Promise((resolve, reject) => {
    mesh?.app.server.getConnections((error, count) => {
      if (error === null) resolve(count);
      else reject(error);
    });
  });
}
