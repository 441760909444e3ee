// Tests that a unary call resolves as soon as its response arrives, without waiting for the status.
import { createServer, type Http2Server, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { Metadata, status } from "@grpc/grpc-js";
import { afterEach, expect, test } from "vitest";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";
import { callUnary } from "../../../../src/rpc/transport/unary-client.js";
import { GetTaskResponse } from "../../../../src/gen/mesh/v1/task_service.js";

const DEADLINE_MS = 20_000;
const HEADERS = { ":status": 200, "content-type": "application/grpc+proto" };

let server: Http2Server | undefined;
let pool: ClientPool | undefined;

afterEach(() => {
  pool?.close();
  server?.close();
});

/** Makes one call to a raw HTTP/2 server whose response `respond` writes. */
async function callRawServer(respond: (stream: ServerHttp2Stream) => void) {
  const node = createServer();
  node.on("stream", (stream: ServerHttp2Stream) => {
    stream.on("error", () => undefined).resume();
    stream.respond(HEADERS, { waitForTrailers: true });
    respond(stream);
  });
  await new Promise<void>((listening) => node.listen(0, "127.0.0.1", listening));
  server = node;
  pool = new ClientPool();
  const { tasks } = pool.clientsFor(`127.0.0.1:${(node.address() as AddressInfo).port}`);
  const request = { id: "a", waitMs: 0, linearizable: false, minIndex: 0 };
  return callUnary(tasks.getTask.bind(tasks), request, { deadlineMs: Date.now() + DEADLINE_MS });
}

function responseFrame(): Buffer {
  const message = Buffer.from(GetTaskResponse.encode({ task: undefined }).finish());
  const head = Buffer.alloc(5);
  head.writeUInt32BE(message.byteLength, 1);
  return Buffer.concat([head, message]);
}

test("a response is accepted even if its status never arrives", async () => {
  const outcome = await callRawServer((stream) => stream.write(responseFrame()));

  expect(outcome).toEqual({ error: null, response: { task: undefined } });
});

test("a failed call has no response and reports its status", async () => {
  const outcome = await callRawServer((stream) => {
    stream.once("wantTrailers", () => {
      stream.sendTrailers({ "grpc-status": String(status.NOT_FOUND), "grpc-message": "none" });
    });
    stream.end();
  });

  expect(outcome.error).toMatchObject({ code: status.NOT_FOUND, details: "none" });
  expect(outcome.error?.metadata).toBeInstanceOf(Metadata);
});

test("a call fails if the connection breaks before the response", async () => {
  const outcome = await callRawServer((stream) => stream.session?.destroy());

  expect(outcome.error?.code).toBe(status.UNAVAILABLE);
});
