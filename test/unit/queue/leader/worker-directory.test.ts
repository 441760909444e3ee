// Tests which nodes the leader may assign work to.
import { describe, expect, test } from "vitest";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";

const LEASE_MS = 1_000;

const hello = {
  nodeId: "n1",
  concurrency: 4,
  labels: [],
  types: ["process"],
  address: "127.0.0.1:1",
  host: "here",
  pid: 1,
  version: "1",
  draining: false,
  meshId: "m",
  startedAtMs: 1,
  stalls: 0,
  longestStallMs: 0,
  heldTypes: [],
  handlerTrouble: "",
  certificateTrouble: "",
  blockingTypes: [],
  speaks: 1,
  attachedBy: "",
  attachment: 0,
  queues: [],
};

function freeSlots(directory: WorkerDirectory): number {
  const [offer] = directory.offers({ shareOf: () => 1 });
  return offer?.freeSlots ?? 0;
}

describe("an idle worker", () => {
  function idleWorker(): WorkerDirectory {
    const directory = new WorkerDirectory(LEASE_MS, 0, 0);
    directory.attach({ ...hello, leaseMs: 60_000 }, 0, 0);
    directory.recordGrant("n1", 0, 60_000);
    expect(directory.allowIdle("n1")).toBe(5_000);
    return directory;
  }
  const slotsAt = (directory: WorkerDirectory, timesMs: number[]) =>
    timesMs.map((nowMs) => (directory.markSilent(nowMs), freeSlots(directory)));

  test("gets tasks until its next keepalive is a second late", () => {
    expect(slotsAt(idleWorker(), [3_000, 6_000, 6_001])).toEqual([4, 4, 0]);
  });

  test("must respond within a second of an assignment, and cannot stay idle", () => {
    const directory = idleWorker();

    directory.adjustRunning("n1", 1);

    expect(slotsAt(directory, [2_000, 3_000, 3_001])).toEqual([3, 3, 0]);
    expect(directory.allowIdle("n1")).toBeUndefined();
  });
});

describe("the kind of a node's loss", () => {
  test("is `lapsed` while its stream is open, and otherwise `gone`", () => {
    const directory = new WorkerDirectory(LEASE_MS, 0, 0);
    expect(directory.lossOf("n1")).toBe("gone");

    directory.attach(hello, 0, 0);
    expect(directory.lossOf("n1")).toBe("lapsed");

    directory.detach("n1");
    expect(directory.lossOf("n1")).toBe("gone");
  });
});

describe("a silent node with an open stream", () => {
  test("gets no work after its lease expires, until it is granted a new one", () => {
    const directory = new WorkerDirectory(LEASE_MS, 0, 0);
    const worker = directory.attach(hello, 0, 0);
    directory.recordGrant(worker.id, 0);

    directory.markSilent(LEASE_MS);
    expect(freeSlots(directory)).toBe(4);

    const lostAtMs = 2 * LEASE_MS;
    expect(directory.isLost("n1", lostAtMs)).toBe(true);
    directory.markSilent(lostAtMs);
    expect(freeSlots(directory)).toBe(0);

    directory.recordGrant("n1", lostAtMs + 1);
    expect(freeSlots(directory)).toBe(4);
  });
});
