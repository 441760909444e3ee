import { Server, ServerCredentials, type ServerDuplexStream } from "@grpc/grpc-js";
import { promisify } from "node:util";
import { expect, onTestFinished, test, vi } from "vitest";
import {
  ExternalWorkerServiceService,
  TaskAssignments,
  WorkerWelcome,
  type WorkRequest,
  type WorkResponse,
} from "../../../../src/gen/mesh/v1/external_worker_service.js";
import { WatchedAttempts } from "../../../../src/worker/protocol/watched-attempts.js";
import { MeshWorker } from "../../../../src/sdk/worker/thread/mesh-worker.js";
import { SharedCell } from "../../../../src/worker/protocol/shared-cell.js";
import { waitFor } from "../../../support/wait-for.js";

type WorkStream = ServerDuplexStream<WorkRequest, WorkResponse>;

/** Starts a worker and a node that welcomes it and passes on each of its messages. */
async function startWorker(
  onMessage: (message: WorkRequest["kind"], stream: WorkStream) => void,
): Promise<MeshWorker> {
  const server = new Server();
  const work = (stream: WorkStream): void => {
    stream.on("error", () => undefined);
    stream.once("data", () => {
      const lease = { leaseMs: 60_000, longLeaseMs: 60_000 };
      const value = { ...WorkerWelcome.decode(new Uint8Array()), workerId: "w", ...lease };
      stream.write({ kind: { $case: "welcome", value } });
    });
    stream.on("data", ({ kind }: WorkRequest) => onMessage(kind, stream));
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
  return worker;
}

test("a worker whose capacity changes requests a lease immediately, so that tasks keep arriving", async () => {
  const received: string[] = [];
  const worker = await startWorker((kind) => {
    received.push(kind?.$case === "hello" ? `${kind.value.slots} slots` : (kind?.$case ?? ""));
  });
  await waitFor("the worker has requested a lease", () => received.includes("keepalive"));

  worker.setCapacity({ slots: 2, isPaused: false });
  worker.setCapacity({ slots: 3, isPaused: false });

  await waitFor("both changes have arrived", () => received.includes("3 slots"));
  expect(received.slice(received.indexOf("2 slots"), received.indexOf("3 slots"))).toEqual([
    "2 slots",
    "keepalive",
  ]);
});

test("a worker offers to rest soon after a lone task, but not after two in a row", async () => {
  let nowMs = 10_000;
  const clock = vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  onTestFinished(() => clock.mockRestore());
  const offers: boolean[] = [];
  let node: WorkStream | undefined;
  await startWorker((kind, stream) => {
    node = stream;
    if (kind?.$case !== "keepalive") return;
    offers.push(kind.value.steady === true);
    const value = { sequence: kind.value.sequence, leaseMs: 60_000, term: 1, index: 1 };
    stream.write({ kind: { $case: "lease", value } });
  });
  /** The worker's offer, 200 ms after a message with assignments. */
  const offerAfterAssignments = async (): Promise<boolean | undefined> => {
    const value = TaskAssignments.decode(new Uint8Array());
    node?.write({ kind: { $case: "assignments", value } });
    await waitFor("the worker keeps its permit fresh", () => offers.at(-1) === false);
    nowMs += 200;
    const count = offers.length + 2;
    await waitFor("two more keepalives have arrived", () => offers.length >= count);
    return offers.at(-1);
  };
  await waitFor("the worker offers to rest", () => offers.at(-1) === true);

  expect([await offerAfterAssignments(), await offerAfterAssignments()]).toEqual([true, false]);
});
