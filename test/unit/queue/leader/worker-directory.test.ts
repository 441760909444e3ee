// Tests which nodes the leader may assign work to.
import { describe, expect, test } from "vitest";
import { TaskFailure } from "../../../../src/gen/mesh/v1/worker_service.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { taskReport } from "../../../support/queue-fixtures.js";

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
    expect(directory.setPace("n1", { idle: true })).toEqual({ idleMs: 5_000 });
    return directory;
  }
  const slotsAt = (directory: WorkerDirectory, timesMs: number[]) =>
    timesMs.map((nowMs) => (directory.markSilent(nowMs), freeSlots(directory)));

  test("gets tasks until its next keepalive is a second late", () => {
    expect(slotsAt(idleWorker(), [3_000, 6_000, 6_001])).toEqual([4, 4, 0]);
  });

  test("is a second late after its last Raft message, if it is a node", () => {
    const directory = idleWorker();
    directory.recordRaftMessage("n1", 200);
    expect(slotsAt(directory, [1_200, 1_201])).toEqual([4, 0]);
    directory.recordRaftMessage("n1", 1_300);
    expect(slotsAt(directory, [1_300])).toEqual([4]);
  });

  test("cannot make up for a keepalive with Raft messages once it has a task", () => {
    const directory = idleWorker();
    directory.recordRaftMessage("n1", 200);
    directory.adjustRunning("n1", 1);
    directory.recordRaftMessage("n1", 1_000);
    expect(slotsAt(directory, [1_200, 1_201])).toEqual([3, 0]);
  });

  test("must respond within a second of an assignment, and cannot stay idle", () => {
    const directory = idleWorker();

    directory.adjustRunning("n1", 1);

    expect(slotsAt(directory, [2_000, 3_000, 3_001])).toEqual([3, 3, 0]);
    expect(directory.setPace("n1", { idle: true })).toEqual({});
  });
});

describe("the pace of a fleet", () => {
  const STEADY = { steady: true };
  function fleet(
    streams: number,
    workersPerStream = 1,
    leaseMs = 30_000,
    isShortOfCpu = false,
  ): WorkerDirectory {
    const directory = new WorkerDirectory(LEASE_MS, 0, 0, undefined, () => isShortOfCpu);
    for (let number = 0; number < streams * workersPerStream; number += 1) {
      const [nodeId, stream] = [`w~${number}`, number % streams];
      directory.attach({ ...hello, nodeId, attachedBy: "n1", stream, leaseMs }, 0, 0);
      directory.recordGrant(nodeId, 0, leaseMs);
    }
    return directory;
  }

  test.for([
    ["20 streams", fleet(20), {}],
    ["20 streams of 40 workers", fleet(20, 40), {}],
    ["50 streams", fleet(50), { idleMs: 5_000, reconnectMs: 150 }],
    ["2,000 streams", fleet(2_000), { idleMs: 5_000, reconnectMs: 3_000 }],
    ["50 streams with 5 s leases", fleet(50, 1, 5_000), { idleMs: 1_250, reconnectMs: 150 }],
    ["50 streams with short leases", fleet(50, 1, 600), {}],
  ] as const)("for a steady worker among %s", ([, directory, pace]) => {
    expect(directory.setPace("w~0", STEADY)).toEqual(pace);
  });

  test("stays the same for a worker that does not offer to slow down", () => {
    expect(fleet(50).setPace("w~0", {})).toEqual({});
  });

  test("is full again once the fleet has shrunk", () => {
    const directory = fleet(21, 2);
    directory.detach("w~1");
    expect(directory.setPace("w~0", STEADY).idleMs).toBe(5_000);
    directory.detach("w~22");
    expect(directory.setPace("w~0", STEADY)).toEqual({});
  });

  test("lets a worker with a running task pause for 2 s, and reconnect first", () => {
    const directory = fleet(50);
    directory.adjustRunning("w~0", 1);
    directory.recordGrant("w~0", 0, 30_000);
    const isOverdueAt = (nowMs: number) => (
      directory.markSilent(nowMs),
      directory.get("w~0")?.overdue
    );

    expect(directory.setPace("w~0", STEADY)).toEqual({ idleMs: 2_000 });
    expect([1_500, 3_000, 3_001].map(isOverdueAt)).toEqual([false, false, true]);
  });

  test("withholds prefetched tasks from a worker without a fresh permit", () => {
    const directory = fleet(50);
    directory.setPace("w~0", STEADY);
    const isOffered = (creditOf?: () => number) =>
      directory.offers({ shareOf: () => 1 }, creditOf).some(({ worker }) => worker.id === "w~0");

    expect([isOffered(), isOffered(() => 10)]).toEqual([true, false]);
  });

  describe("in which only the last two of 50 workers are awake", () => {
    function restingFleet(isShortOfCpu: boolean) {
      const directory = fleet(50, 1, 30_000, isShortOfCpu);
      for (let number = 0; number < 48; number += 1) directory.setPace(`w~${number}`, STEADY);
      const offered = (tasks: number): string[] =>
        directory
          .offers({ shareOf: () => 1 }, undefined, undefined, tasks)
          .map(({ worker }) => worker.id);
      return { directory, offered };
    }

    test("still gives every worker its turn", () => {
      expect(restingFleet(false).offered(1)).toEqual(
        Array.from({ length: 32 }, (_, at) => `w~${at}`),
      );
    });

    test("wakes no more workers than the tasks need while the nodes are short of CPU time", () => {
      const { offered } = restingFleet(true);
      expect(offered(2)).toEqual(["w~48", "w~49"]);
      expect(offered(4)).toEqual(["w~48", "w~49", "w~0", "w~1"]);
    });

    test("then prefers neither a busy worker nor one whose last attempt failed", () => {
      const { directory, offered } = restingFleet(true);
      directory.adjustRunning("w~48", 1);
      const failure = TaskFailure.decode(new Uint8Array());
      directory.recordReport(
        "w~49",
        "process",
        taskReport("a", 1, { $case: "failure", value: failure }),
      );

      expect(offered(1)).toEqual(["w~48", "w~0"]);
    });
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

describe("in a fleet of 1,000", () => {
  const policy = { shareOf: () => 1 };

  function createFleet(): WorkerDirectory {
    const directory = new WorkerDirectory(LEASE_MS, 0, 0);
    for (let number = 0; number < 1_000; number += 1) {
      const nodeId = `pod~${String(number).padStart(16, "0")}`;
      directory.attach({ ...hello, nodeId, labels: number === 999 ? ["gpu"] : [] }, 0, 0);
      directory.recordGrant(nodeId, 0);
    }
    return directory;
  }

  test("only as many idle workers of each kind offer slots as the tasks can use", () => {
    const directory = createFleet();
    const labelsOffered = (tasks: number) =>
      directory
        .offers(policy, undefined, undefined, tasks)
        .map(({ worker }) => worker.hello.labels);

    expect(labelsOffered(1)).toEqual([...Array.from({ length: 32 }, () => []), ["gpu"]]);
    expect(labelsOffered(500)).toHaveLength(501);
  });

  test("every worker gets its turn", () => {
    const directory = createFleet();
    const assigned = new Set<string>();

    for (let task = 0; task < 1_000; task += 1) {
      const id = directory.offers(policy, undefined, undefined, 1)[0]?.worker.id ?? "";
      assigned.add(id);
      directory.adjustRunning(id, 1);
      directory.adjustRunning(id, -1);
    }

    expect(assigned.size).toBe(1_000);
  });

  test("busy workers do not take the place of idle ones", () => {
    const directory = createFleet();
    for (const worker of [...directory.all()].slice(0, 990)) worker.running = 1;

    const offers = directory.offers(policy, undefined, undefined, 1);

    expect(offers.filter(({ worker }) => worker.running === 0)).toHaveLength(10);
  });
});
