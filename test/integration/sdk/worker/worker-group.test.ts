import {
  Server,
  ServerCredentials,
  type sendUnaryData,
  type ServerDuplexStream,
} from "@grpc/grpc-js";
import { expect, onTestFinished, test } from "vitest";
import { MINIMUM_VERSION } from "../../../../src/contract/input/mesh-versions.js";
import {
  ClusterServiceService,
  GetClusterResponse,
} from "../../../../src/gen/mesh/v1/cluster_service.js";
import {
  ExternalWorkerHello,
  ExternalWorkerServiceService,
  WorkerWelcome,
  type WorkRequest,
  type WorkResponse,
} from "../../../../src/gen/mesh/v1/external_worker_service.js";
import { messagesOf } from "../../../../src/rpc/transport/batch-writer.js";
import { WorkerGroup } from "../../../../src/sdk/worker/thread/worker-group.js";
import { createWorker } from "../../../../src/sdk/worker/index.js";
import { waitFor } from "../../../support/wait-for.js";

const WELCOME = { ...WorkerWelcome.decode(new Uint8Array()), leaseMs: 60_000, shared: true };
const CLUSTER = { ...GetClusterResponse.decode(new Uint8Array()), nodeId: "n1", leaderId: "n1" };

/** Starts a node that accepts every worker, and records the names on each stream. */
async function startNode(cluster: Partial<GetClusterResponse>) {
  const streams: string[][] = [];
  const server = new Server();
  server.addService(ClusterServiceService, {
    getCluster: (_: unknown, respond: sendUnaryData<GetClusterResponse>) =>
      respond(null, { ...CLUSTER, ...cluster }),
  });
  server.addService(ExternalWorkerServiceService, {
    work: (stream: ServerDuplexStream<WorkRequest, WorkResponse>) => {
      const names: string[] = [];
      streams.push(names);
      stream.on("data", (request: WorkRequest) => {
        for (const { channel, kind } of messagesOf(request)) {
          if (kind?.$case === "keepalive") {
            const value = { sequence: kind.value.sequence, leaseMs: 60_000, term: 1, index: 0 };
            stream.write({ channel, kind: { $case: "lease", value } });
          } else if (kind?.$case === "hello") {
            names.push(kind.value.name);
            stream.write({ channel, kind: { $case: "welcome", value: WELCOME } });
          }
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
  return { address: `127.0.0.1:${port}`, streams };
}

function startWorker(nodes: string): Promise<void> {
  const handlers = { note: () => undefined };
  const worker = createWorker({ nodes, handlers, stopOnSignals: false, log: () => undefined });
  onTestFinished(() => worker.stop());
  return worker.start();
}

test("the workers of a group share one stream", async () => {
  const { address, streams } = await startNode({ version: MINIMUM_VERSION });
  const group = new WorkerGroup({
    directory: { records: () => [{ id: "n1", address }], formation: undefined },
    channel: undefined,
  });
  const attached = new Set();
  for (const name of ["a", "b", "c"]) {
    const member = {
      hello: () => ({ ...ExternalWorkerHello.decode(new Uint8Array()), name }),
      onWelcome: () => attached.add(name),
      onDisconnected: () => attached.delete(name),
      onStreamFailed: () => undefined,
    };
    group.add(member);
    onTestFinished(() => group.remove(member));
  }

  await waitFor("all workers are attached", () => attached.size === 3);

  expect(streams.at(-1)).toEqual(["a", "b", "c"]);
});

test("a worker rejects a mesh below the minimum version, but not a follower that is catching up", async () => {
  const old = await startNode({ version: MINIMUM_VERSION - 1 });
  const current = await startNode({ version: MINIMUM_VERSION });
  const startBehind = async ({ address: leaderAddress }: { address: string }) =>
    startWorker((await startNode({ version: 1, nodeId: "n2", leaderAddress })).address);

  await Promise.all([
    startBehind(current),
    expect(startBehind(old)).rejects.toThrow("upgrade and start every node"),
    expect(startWorker(old.address)).rejects.toThrow("upgrade and start every node"),
  ]);
}, 30_000);
