// Tests that the fast paths bypass grpc-js, and that messages keep their order when the paths are mixed.
import { once } from "node:events";
import { type ClientOptions, credentials, Metadata, status } from "@grpc/grpc-js";
import { expect, onTestFinished, test, vi } from "vitest";
import {
  ExchangeRequest,
  RaftServiceClient,
  type RaftServiceServer,
  RaftServiceService,
} from "../../../../src/gen/raft/v1/raft.js";
import { createGrpcServer } from "../../../../src/node/api/server/server.js";
import { DirectWriter, withDirectReads } from "../../../../src/node/transport/direct-streams.js";
import { NODE_CHANNEL_OPTIONS } from "../../../../src/rpc/transport/channel-options.js";
import { WireWriter } from "../../../../src/wire/writer.js";
import { waitFor } from "../../../support/wait-for.js";

type ServerStream = Parameters<RaftServiceServer["exchange"]>[0];

const UNDECODABLE = "undecodable";

async function openStream(options: ClientOptions = {}) {
  const received: string[] = [];
  let accept: (stream: ServerStream) => void;
  const accepted = new Promise<ServerStream>((resolve) => (accept = resolve));
  const implementation: RaftServiceServer = {
    exchange: (call) => {
      call.sendMetadata(new Metadata());
      call.on("data", ({ meshId }: ExchangeRequest) => received.push(meshId));
      accept(call);
    },
  };
  const services = [withDirectReads({ definition: RaftServiceService, implementation })];
  const server = await createGrpcServer({ host: "127.0.0.1", port: 0, services });
  const client = new RaftServiceClient(server.address, credentials.createInsecure(), {
    ...NODE_CHANNEL_OPTIONS,
    ...options,
  });
  const stream = client.exchange().on("error", () => undefined);
  onTestFinished(() => {
    stream.cancel();
    client.close();
    return server.close(0);
  });
  const writer = new DirectWriter(stream, (request) =>
    request.meshId === UNDECODABLE
      ? new WireWriter().uint32(10).bytes(Uint8Array.of(0xff))
      : ExchangeRequest.encode(request),
  );
  return {
    stream,
    received,
    established: once(stream, "metadata").then(() => accepted),
    send: (meshId: string) => writer.write(requestOf(meshId)),
    waitForCount: (count: number) => waitFor(`${count} messages`, () => received.length === count),
  };
}

function requestOf(meshId: string): ExchangeRequest {
  return { meshId, messages: [], introduction: undefined, clock: undefined };
}

test("a message on an established stream bypasses grpc-js at both ends", async () => {
  const { stream, established, send, received, waitForCount } = await openStream();
  const push = vi.spyOn(await established, "push");
  const write = vi.spyOn(stream, "write");
  send("direct");
  await waitForCount(1);
  expect([received, write.mock.calls, push.mock.calls]).toEqual([["direct"], [], []]);
});

test("messages of any size keep their order while the stream is being established", async () => {
  const { established, send, received, waitForCount } = await openStream();
  const sizes = [0, 1, 16_376, 5, 100_000, 7, 16_374, 300];
  const messages = Array.from({ length: 200 }, (_, at) =>
    String(at).padEnd(sizes[at % sizes.length] ?? 0, "x"),
  );
  for (const [at, message] of messages.entries()) {
    send(message);
    if (at === 50) await established;
    else if (at === 100) await waitForCount(101);
    else if (at > 50 && at % 3 === 0) await new Promise(setImmediate);
  }
  await waitForCount(messages.length);
  expect(received).toEqual(messages);
});

test("a paused handler receives nothing until it resumes", async () => {
  const { established, send, received, waitForCount } = await openStream();
  const call = (await established).pause();
  send("held");
  await waitFor("the message is buffered", () => call.readableLength === 1);
  expect(received).toEqual([]);
  call.resume();
  await waitForCount(1);
});

test("a compressed message is decompressed", async () => {
  const gzip = { "grpc.default_compression_algorithm": 2 };
  const { stream, established, received, waitForCount } = await openStream(gzip);
  await established;
  stream.write(requestOf("compressed"));
  await waitForCount(1);
  expect(received).toEqual(["compressed"]);
});

test("an undecodable message ends the stream, and a later write is harmless", async () => {
  const { stream, established, send, received } = await openStream();
  await established;
  send(UNDECODABLE);
  expect(await once(stream.resume(), "error")).toMatchObject([{ code: status.INTERNAL }]);
  send("late");
  expect(received).toEqual([]);
});
