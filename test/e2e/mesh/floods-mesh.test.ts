// Floods a real mesh's nodes and gateway from unauthenticated clients. They must be rejected or disconnected
// while the mesh keeps working.
import { once } from "node:events";
import { connect as connectHttp2, type ClientHttp2Session, constants } from "node:http2";
import { connect, type Socket } from "node:net";
import { gzipSync } from "node:zlib";
import { status } from "@grpc/grpc-js";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const MIB = 1_048_576;
/** HTTP/2 frame types. */
const HEADERS = 1;
const SETTINGS = 4;
const CONTINUATION = 9;
const SUBMIT = "/mesh.v1.TaskService/SubmitTask";

let mesh: TestMesh;
const connections: { destroy(): void }[] = [];
beforeAll(async () => {
  // The nodes and the flooding clients share one event loop here.
  mesh = await startMesh({ raft: { electionTicks: 150 } });
});
afterEach(() => {
  for (const one of connections.splice(0)) one.destroy();
});
afterAll(() => mesh.close(), 60_000);

/** Checks that after `flood` has run, the mesh has the same leader and term, and still runs tasks. */
async function expectUndisturbedBy(flood: () => Promise<void>): Promise<void> {
  const leader = await mesh.leader();
  const term = mesh.termOf(leader);
  await flood();
  const { id } = await mesh.http.submit({ type: "note" });
  expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
  expect([mesh.currentLeader(), mesh.termOf(leader)]).toEqual([leader, term]);
}

function openHttp2Session(address: string): ClientHttp2Session {
  const session = connectHttp2(`http://${address}`);
  session.on("error", () => undefined);
  connections.push(session);
  return session;
}

/** Returns a gRPC call's status, or the code with which its stream was reset. */
async function callStatus(
  session: ClientHttp2Session,
  headers: Record<string, string>,
  body: Uint8Array,
): Promise<number | string> {
  const stream = session.request({
    ":method": "POST",
    ":path": SUBMIT,
    "content-type": "application/grpc",
    te: "trailers",
    ...headers,
  });
  let grpcStatus: number | undefined;
  const readStatus = (fields: Record<string, unknown>): void => {
    const text = fields["grpc-status"];
    if (typeof text === "string") grpcStatus = Number(text);
  };
  stream
    .on("response", readStatus)
    .on("trailers", readStatus)
    .on("error", () => undefined)
    .resume();
  stream.end(body);
  await once(stream, "close");
  return grpcStatus ?? `ended with ${stream.rstCode}`;
}

/** Builds an HTTP/2 frame (RFC 9113) with no flags, so that END_HEADERS is never sent. */
function http2Frame(kind: number, stream: number, payload: Buffer): Buffer {
  const head = Buffer.alloc(9);
  head.writeUIntBE(payload.length, 0, 3);
  head.writeUInt8(kind, 3);
  head.writeUInt32BE(stream, 5);
  return Buffer.concat([head, payload]);
}

async function openConnection(host: string, port: string): Promise<Socket> {
  const socket = connect(Number(port), host);
  socket.on("error", () => undefined);
  connections.push(socket);
  await once(socket, "connect");
  return socket;
}

function grpcMessage(content: Uint8Array, isCompressed: boolean): Uint8Array {
  const head = Buffer.alloc(5);
  head.writeUInt8(isCompressed ? 1 : 0);
  head.writeUInt32BE(content.length, 1);
  return Buffer.concat([head, content]);
}

test(
  "rejects a decompression bomb",
  () =>
    expectUndisturbedBy(async () => {
      const bomb = gzipSync(Buffer.alloc(200 * MIB));
      const session = openHttp2Session(mesh.addressOf(await mesh.leader()));

      const outcome = await callStatus(
        session,
        { "grpc-encoding": "gzip" },
        grpcMessage(bomb, true),
      );

      expect(outcome).toBe(status.RESOURCE_EXHAUSTED);
    }),
  60_000,
);

test(
  "disconnects a client that sends endless headers",
  () =>
    expectUndisturbedBy(async () => {
      const { hostname, port } = new URL(`http://${mesh.addressOf(await mesh.leader())}`);
      const socket = await openConnection(hostname, port);
      const closed = new Promise((resolve) => socket.once("close", resolve));
      socket.resume().write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
      socket.write(http2Frame(SETTINGS, 0, Buffer.alloc(0)));
      // Many copies of an uncompressed header "x" with a 126-byte value.
      const header = Buffer.concat([Buffer.from([0, 1, 120, 126]), Buffer.alloc(126, "x")]);
      const headers = Buffer.concat(Array.from({ length: 100 }, () => header));
      socket.write(http2Frame(HEADERS, 1, headers));

      for (let frames = 0; frames < 10_000 && !socket.destroyed; frames += 1) {
        socket.write(http2Frame(CONTINUATION, 1, headers));
        await new Promise(setImmediate);
      }

      await closed;
    }),
  60_000,
);

test(
  "disconnects a client that rapidly opens and resets streams",
  () =>
    expectUndisturbedBy(async () => {
      const session = openHttp2Session(mesh.addressOf(await mesh.leader()));
      const headers = { ":method": "POST", ":path": SUBMIT, "content-type": "application/grpc" };
      for (let calls = 0; calls < 10_000 && !session.closed && !session.destroyed; calls += 1) {
        const stream = session.request(headers);
        stream.on("error", () => undefined);
        stream.close(constants.NGHTTP2_CANCEL);
        if (calls % 100 === 0) await new Promise(setImmediate);
      }

      await waitFor(
        "the node has closed the session",
        () => session.destroyed || session.closed || undefined,
      );
    }),
  60_000,
);

test(
  "tolerates thousands of idle connections",
  () =>
    expectUndisturbedBy(async () => {
      const node = new URL(`http://${mesh.addressOf(await mesh.leader())}`);
      const endpoints = [node, new URL(mesh.http.url)];
      const connected = endpoints.flatMap(({ hostname, port }) =>
        Array.from({ length: 2_000 }, () => openConnection(hostname, port)),
      );

      await Promise.all(connected);
    }),
  60_000,
);
