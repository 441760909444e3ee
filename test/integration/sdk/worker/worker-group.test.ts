import { Server, ServerCredentials, type ServerDuplexStream } from "@grpc/grpc-js";
import { expect, onTestFinished, test } from "vitest";
import {
  ExternalWorkerHello,
  ExternalWorkerServiceService,
  WorkerWelcome,
  type WorkRequest,
  type WorkResponse,
} from "../../../../src/gen/mesh/v1/external_worker_service.js";
import { messagesOf } from "../../../../src/rpc/transport/batch-writer.js";
import { WorkerGroup } from "../../../../src/sdk/worker/thread/worker-group.js";
import { waitFor } from "../../../support/wait-for.js";

type Stream = ServerDuplexStream<WorkRequest, WorkResponse>;

const WELCOME = { ...WorkerWelcome.decode(new Uint8Array()), leaseMs: 60_000 };

test("workers have their own streams to an older node, and share one after the upgrade", async () => {
  let shared = false;
  const streams = new Map<Stream, string[]>();
  const welcome = (stream: Stream, channel?: number) =>
    stream.write({
      channel: shared ? channel : undefined,
      kind: { $case: "welcome", value: { ...WELCOME, shared } },
    });
  const server = new Server();
  server.addService(ExternalWorkerServiceService, {
    work: (stream: Stream) => {
      const names: string[] = [];
      streams.set(stream, names);
      for (const event of ["end", "error", "cancelled"])
        stream.on(event, () => streams.delete(stream));
      stream.on("data", (request: WorkRequest) => {
        for (const { channel, kind } of messagesOf(request)) {
          if (kind?.$case !== "hello") continue;
          names.push(kind.value.name);
          welcome(stream, channel);
        }
      });
    },
  });
  const port = await new Promise<number>((resolve) =>
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (_, bound) =>
      resolve(bound),
    ),
  );
  onTestFinished(() => server.forceShutdown());
  const records = () => [{ id: "n1", address: `127.0.0.1:${port}` }];
  const group = new WorkerGroup({
    directory: { records, formation: undefined },
    channel: undefined,
  });
  const attached = new Set();
  for (const name of ["a", "b", "c"]) {
    const member = {
      hello: () => ({ ...ExternalWorkerHello.decode(new Uint8Array()), name }),
      mayMove: () => true,
      onWelcome: () => attached.add(name),
      onDisconnected: () => attached.delete(name),
      onStreamFailed: () => undefined,
      onReset: () => undefined,
    };
    group.add(member);
    onTestFinished(() => group.remove(member));
  }
  const layout = () => Array.from(streams.values(), (names) => names.toSorted().join("")).sort();

  await waitFor("all workers are attached", () => attached.size === 3 && streams.size === 3);
  expect(layout()).toEqual(["a", "b", "c"]);

  shared = true;
  for (const stream of streams.keys()) welcome(stream, 1);
  await waitFor("they share one stream", () => layout().join() === "abc" && attached.size === 3);
});
