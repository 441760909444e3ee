import { Server, ServerCredentials, type ServerDuplexStream } from "@grpc/grpc-js";
import { promisify } from "node:util";
import { expect, onTestFinished, test } from "vitest";
import {
  ExternalWorkerServiceService,
  WorkerWelcome,
  type WorkRequest,
  type WorkResponse,
} from "../../../../src/gen/mesh/v1/external_worker_service.js";
import { WatchedAttempts } from "../../../../src/worker/protocol/watched-attempts.js";
import { MeshWorker } from "../../../../src/sdk/worker/thread/mesh-worker.js";
import { SharedCell } from "../../../../src/worker/protocol/shared-cell.js";
import { waitFor } from "../../../support/wait-for.js";

test("a worker whose capacity changes requests a lease immediately, so that tasks keep arriving", async () => {
  const received: string[] = [];
  const server = new Server();
  const work = (stream: ServerDuplexStream<WorkRequest, WorkResponse>): void => {
    stream.on("error", () => undefined);
    stream.on("data", ({ kind }: WorkRequest) => {
      received.push(kind?.$case === "hello" ? `${kind.value.slots} slots` : (kind?.$case ?? ""));
      if (received.length > 1) return;
      const lease = { leaseMs: 60_000, longLeaseMs: 60_000 };
      const value = { ...WorkerWelcome.decode(new Uint8Array()), workerId: "w", ...lease };
      stream.write({ kind: { $case: "welcome", value } });
    });
  };
  server.addService(ExternalWorkerServiceService, { work });
  onTestFinished(() => server.forceShutdown());
  const bind = promisify(server.bindAsync.bind(server));
  const address = `127.0.0.1:${await bind("127.0.0.1:0", ServerCredentials.createInsecure())}`;
  const cell = new SharedCell();
  const worker = new MeshWorker({
    mesh: {
      directory: { records: () => [{ id: "n1", address }], formation: undefined },
      channel: undefined,
    },
    setting: {
      ...{ slots: 1, isPaused: false, name: "w", types: ["a"], queues: [], labels: [] },
      ...{ leaseMs: 60_000, fastTakeover: false, prefetch: false, cell: cell.buffer },
    },
    application: new WatchedAttempts(() => undefined, cell),
  });
  onTestFinished(() => worker.stop(0));
  worker.start();
  await waitFor("the worker has requested a lease", () => received.includes("keepalive"));

  worker.setCapacity({ slots: 2, isPaused: false });
  worker.setCapacity({ slots: 3, isPaused: false });

  await waitFor("both changes have arrived", () => received.includes("3 slots"));
  expect(received.slice(received.indexOf("2 slots"), received.indexOf("3 slots"))).toEqual([
    "2 slots",
    "keepalive",
  ]);
});
