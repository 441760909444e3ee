// Tests three fitness monitors that exchange reports on a simulated clock, each at its own offset within the second.
import * as fc from "fast-check";
import { describe, expect, test } from "vitest";
import { FitnessReport } from "../../../../src/gen/mesh/v1/fitness.js";
import { CpuWatch } from "../../../../src/node/fitness/cpu-watch.js";
import {
  CHECK_INTERVAL_MS,
  FitnessMonitor,
  type FitnessMonitorParts,
} from "../../../../src/node/fitness/fitness-monitor.js";

const IDS = ["n1", "n2", "n3"];
const STEP_MS = 50;
const FIT = FitnessReport.decode(new Uint8Array());
const NO_REDIS = { redisError: "it does not respond" };
const HUNG = { pendingSyncMs: 2_000 };

/** n1 leads. */
class Mesh {
  readonly facts: Record<string, Partial<FitnessReport>> = {};
  readonly priorities: Record<string, number> = {};
  /** Directions, such as "n2 n3", in which nothing arrives. */
  readonly cuts = new Set<string>();
  readonly frozen = new Set<string>();
  /** The peers to which each node measures loss. */
  readonly lossy: Record<string, string[]> = {};
  /** How each process runs: for `runMs` in every `periodMs`, of which it uses `load`. Default: always, and idle. */
  readonly cycles: Record<string, { runMs: number; periodMs: number; load?: number }> = {};
  /** The share of a core that a trial gets on each node. Default: its part of the cycle. */
  readonly trialShares: Record<string, number> = {};
  /** The peers for whose delay each node allows no slack. */
  readonly ignored: Record<string, readonly string[]> = {};
  readonly warnings: string[] = [];
  readonly #monitors = new Map<string, FitnessMonitor>();
  readonly #watches = new Map<string, CpuWatch>();
  readonly #cpuMs: Record<string, number> = {};
  readonly #checkedAtMs: Record<string, number> = {};
  slackMs = 0;
  uncommitted = 0;
  #nowMs = 0;

  constructor(readonly offsetsMs = [0, 300, 600]) {
    for (const id of IDS) this.#monitors.set(id, this.#monitorOf(id));
    this.run(2_000);
  }

  at(id: string): FitnessMonitor {
    return this.#monitors.get(id) as FitnessMonitor;
  }

  /** Returns the lowest priority that the leader had. */
  run(ms: number): number {
    let lowest = Infinity;
    for (const endMs = this.#nowMs + ms; this.#nowMs < endMs; this.#nowMs += STEP_MS) {
      IDS.forEach((id, at) => {
        if (this.frozen.has(id)) return;
        const sinceStartMs = this.#nowMs - (this.offsetsMs[at] ?? 0);
        const { runMs = STEP_MS, periodMs = STEP_MS, load = 0.01 } = this.cycles[id] ?? {};
        if (sinceStartMs < 0 || sinceStartMs % periodMs >= runMs) return;
        this.#watches.get(id)?.tick();
        this.#cpuMs[id] = (this.#cpuMs[id] ?? 0) + load * Math.min(runMs, STEP_MS);
        if (this.#nowMs - (this.#checkedAtMs[id] ?? -Infinity) < CHECK_INTERVAL_MS) return;
        this.#checkedAtMs[id] = this.#nowMs;
        this.at(id).check();
      });
      lowest = Math.min(lowest, this.priorities["n1"] ?? Infinity);
    }
    return lowest;
  }

  /** The leader's lasting findings. */
  findings(): string[] {
    const lasting = this.at("n1")
      .findings()
      .filter((one) => one.lasting);
    return lasting.map(({ nodeId, part, peerId }) => `${nodeId} ${part} ${peerId}`.trim());
  }

  #monitorOf(id: string): FitnessMonitor {
    const { lossy } = this;
    const slackMs = () => this.slackMs;
    const membership = { voters: IDS.map((one) => ({ id: one })), outgoing: [], learners: [] };
    const role = id === "n1" ? "leader" : "follower";
    const log = { commit: 0, applied: 0 };
    const raft = {
      status: () => ({ id, role, leader: "n1", membership, ...log, lastIndex: this.uncommitted }),
      get slackMs() {
        return slackMs();
      },
      setLeadershipPriority: (priority: number) => (this.priorities[id] = priority),
      ignoreLoopDelayOf: (peers: readonly string[]) => (this.ignored[id] = peers),
    };
    const watch = new CpuWatch({
      monotonicMs: () => this.#nowMs,
      cpuMs: () => this.#cpuMs[id] ?? 0,
    });
    this.#watches.set(id, watch);
    let availableShare = 0;
    return new FitnessMonitor({
      id,
      raft,
      addressOf: (one: string) => `host-${one}:50051`,
      logger: { info: () => undefined, warn: (line: string) => this.warnings.push(line) },
      own: {
        probe: () => undefined,
        expectIndex: () => undefined,
        read: (silentPeers: string[]) => ({ ...FIT, ...this.facts[id], silentPeers }),
      },
      cpu: {
        facts: () => {
          const facts = watch.facts();
          return facts && { ...facts, availableShare };
        },
        runTrial: () => {
          const { runMs = 1, periodMs = 1 } = this.cycles[id] ?? {};
          availableShare = this.trialShares[id] ?? runMs / periodMs;
        },
      },
      loss: {
        check: () => Promise.resolve(),
        get lossyPeers() {
          return lossy[id] ?? [];
        },
      },
      send: (peers: string[]) => {
        for (const peer of peers)
          if (!this.cuts.has(`${id} ${peer}`)) this.at(peer).receive(id, this.at(id).report);
      },
      monotonicMs: () => this.#nowMs,
    } as unknown as FitnessMonitorParts);
  }
}

test("a supervisor is given no address of a machine that is down", () => {
  const mesh = new Mesh();
  const hosts = IDS.map((id) => `host-${id}`);
  const resolved = hosts.map((host) => ({ host, addresses: ["10.0.0.1"], needsAddress: true }));
  for (const id of IDS) mesh.facts[id] = { resolved };
  const live = () => mesh.at("n2").liveMachines.map(({ host }) => host);
  mesh.run(3_000);
  expect(live()).toEqual(hosts);

  mesh.frozen.add("n3");
  mesh.run(5_000);

  expect(live()).toEqual(["host-n1", "host-n2"]);
});

test("every node knows while the leader loads a snapshot into Redis", () => {
  const mesh = new Mesh();
  const knows = () => IDS.map((id) => mesh.at(id).isLoadingSnapshot);
  mesh.facts["n1"] = { loadsSnapshot: true };
  mesh.run(1_500);
  expect(knows()).toEqual([true, true, true]);

  mesh.facts["n1"] = {};
  mesh.run(1_500);
  expect(knows()).toEqual([false, false, false]);
});

test("a report that arrives late is ignored, but a sender whose clock went back is heard again", () => {
  const mesh = new Mesh();
  mesh.facts["n2"] = { createdAtMs: 50_000 };
  mesh.run(1_000);

  mesh.at("n1").receive("n2", { ...FIT, ...NO_REDIS, createdAtMs: 10_000 });
  expect(mesh.at("n1").findings()).toEqual([]);

  mesh.facts["n2"] = { ...NO_REDIS, createdAtMs: 10_000 };
  mesh.run(10_000);
  expect(mesh.findings()).toEqual(["n2 redis-access"]);
});

describe("a shortage of CPU time", () => {
  const CYCLES = [
    { runMs: 20, periodMs: 500 },
    { runMs: 50, periodMs: 300 },
    { runMs: 100, periodMs: 1_000 },
    { runMs: 10, periodMs: 100 },
    { runMs: 1_000, periodMs: 3_000 },
  ];
  const starved = (cycles: Mesh["cycles"]): Mesh => {
    const mesh = new Mesh();
    mesh.run(1_000);
    mesh.slackMs = 6_000;
    Object.assign(mesh.cycles, cycles);
    return mesh;
  };

  test.each(CYCLES.flatMap((cycle) => [cycle, { ...cycle, load: 0.8 }]))(
    "of the leader moves its role and ends its slack, until it recovers: %j",
    (n1) => {
      const mesh = starved({ n1 });
      mesh.run(7_000);

      expect(mesh.priorities["n1"]).toBeLessThan(10);
      expect(mesh.findings()).toEqual(["n1 node"]);
      expect(mesh.ignored).toMatchObject({ n2: ["n1"], n3: ["n1"] });

      delete mesh.cycles["n1"];
      mesh.run(5_000);
      expect([mesh.priorities["n1"], mesh.findings(), mesh.ignored["n2"]]).toEqual([10, [], []]);
    },
  );

  test("of a follower gets its slack back as soon as the quorum needs it", () => {
    const mesh = starved({ n2: { runMs: 20, periodMs: 500 } });
    mesh.run(15_000);
    expect(mesh.ignored["n3"]).toEqual(["n2"]);

    mesh.at("n3").check(["n1"]);

    expect(mesh.ignored["n3"]).toEqual([]);
  });

  test.each(CYCLES)("of all nodes is named, but moves nothing: %j", (cycle) => {
    const mesh = starved({ n1: cycle, n2: cycle, n3: cycle });

    expect(mesh.run(30_000)).toBe(10);
    expect(mesh.findings()).toEqual(IDS.map((id) => `${id} node`));
    expect(mesh.ignored).toEqual({ n1: [], n2: [], n3: [] });
  });

  test("moves nothing if the followers are on time only because they have less to do", () => {
    const mesh = starved({ n1: { runMs: 10, periodMs: 100, load: 1 } });
    Object.assign(mesh.trialShares, { n2: 0.12, n3: 0.12 });

    expect([mesh.run(30_000), mesh.ignored["n2"]]).toEqual([10, []]);
  });

  test("is not inferred from long turns that the leader spends on its own work", () => {
    const mesh = starved({ n1: { runMs: 50, periodMs: 500, load: 10 } });

    expect([mesh.run(30_000), mesh.findings()]).toEqual([10, []]);
  });

  test("is not inferred from a single stall", () => {
    const mesh = starved({});
    mesh.trialShares["n2"] = 1;
    mesh.frozen.add("n1");
    mesh.run(3_000);
    mesh.frozen.clear();

    expect([mesh.run(10_000), mesh.warnings]).toEqual([10, []]);
  });

  test("of a follower sidelines it, but keeps its slack while a quorum needs it", () => {
    const mesh = starved({ n2: { runMs: 20, periodMs: 500 } });
    mesh.run(7_000);
    expect([mesh.at("n2").sidelinedBy, mesh.ignored["n1"]]).toEqual(["starved", ["n2"]]);

    mesh.frozen.add("n3");
    mesh.run(21_000);
    expect([mesh.findings(), mesh.ignored["n1"]]).toEqual([["n2 node", "n3 node"], []]);
  });
});

describe("after a network fault", () => {
  const messages = (mesh: Mesh) =>
    mesh
      .at("n1")
      .findings()
      .map(({ message }) => message);
  const UP = { uptimeMs: 60_000 };

  test.each<[string, (mesh: Mesh) => unknown]>([
    ["a closed connection", (mesh) => mesh.at("n1").check(["n2"])],
    ["missing reports", (mesh) => [mesh.cuts.add("n2 n1"), mesh.run(9_000)]],
    ["no Redis", (mesh) => [(mesh.facts["n2"] = { ...UP, ...NO_REDIS }), mesh.run(9_000)]],
  ])("such as %s, a node counts again after 10 s, but health recovers sooner", (_, inject) => {
    const mesh = new Mesh();
    inject(mesh);
    mesh.cuts.clear();
    Object.assign(mesh.facts, { n1: UP, n2: UP });

    mesh.run(9_000);
    expect(messages(mesh)).toEqual(["node n2: it recovered from a fault less than 10 s ago"]);
    expect(mesh.findings()).toEqual([]);
    mesh.run(3_000);
    expect(messages(mesh)).toEqual([]);
  });

  test.each(["n1", "n2"])("a node counts immediately if %s has restarted", (id) => {
    const mesh = new Mesh();
    mesh.at("n1").check(["n2"]);
    Object.assign(mesh.facts, { n1: UP, n2: UP, [id]: { uptimeMs: 3_000 } });
    mesh.run(2_000);
    expect(messages(mesh)).toEqual([]);
  });
});

describe("an intermittent fault", () => {
  const down = (part: string) => ({
    machineProblems: [{ part, message: "down", peerHost: "", down: true }],
  });

  /** Runs a fault that is too short to count on its own, and a gap. Returns the leader's lowest priority. */
  function episode(mesh: Mesh, facts: Mesh["facts"], { faultMs = 1_500, gapMs = 2_500 } = {}) {
    const before = IDS.map((id) => [id, mesh.facts[id] ?? {}]);
    Object.assign(mesh.facts, facts);
    const lowest = mesh.run(faultMs);
    Object.assign(mesh.facts, Object.fromEntries(before));
    return Math.min(lowest, mesh.run(gapMs));
  }

  test.each<[string, Partial<FitnessReport>, boolean]>([
    ["disk", HUNG, true],
    ["disk", { diskError: "EIO" }, true],
    ["redis-access", NO_REDIS, true],
    ["redis", down("redis"), false],
    ["sentinel", down("sentinel"), false],
    ["gateway", down("gateway"), false],
  ])("of %s is named from its third episode until 10 s after its last: %j", (part, n1, moves) => {
    const mesh = new Mesh();
    for (const id of IDS) mesh.facts[id] = { syncMs: 2 };
    expect([episode(mesh, { n1 }), episode(mesh, { n1 }), mesh.findings()]).toEqual([10, 10, []]);

    for (let count = 0; count < 3; count++) {
      episode(mesh, { n1 });
      expect([mesh.findings(), mesh.priorities["n1"] !== 10]).toEqual([[`n1 ${part}`], moves]);
    }
    expect(mesh.warnings).toHaveLength(1);
    expect(mesh.at("n1").findings()[0]?.message).toContain("intermittent fault, seen 5 times");

    mesh.run(7_000);
    expect(mesh.findings()).toEqual([`n1 ${part}`]);
    mesh.run(1_000);
    expect([mesh.findings(), mesh.priorities["n1"]]).toEqual([[], 10]);
  });

  test.each<[string, (mesh: Mesh, count: number) => number]>([
    ["rare stalls", (mesh) => episode(mesh, { n1: HUNG }, { gapMs: 10_000 })],
    ["what a single check sees", (mesh) => episode(mesh, { n1: HUNG }, { faultMs: 250 })],
    ["restarts of Redis", (mesh) => episode(mesh, { n1: NO_REDIS, n2: NO_REDIS, n3: NO_REDIS })],
    [
      "the failovers of a rolling restart",
      (mesh, redisEpoch) => {
        mesh.facts["n1"] = { redisEpoch };
        return episode(mesh, { n1: { ...NO_REDIS, ...down("redis"), redisEpoch } });
      },
    ],
  ])("is not inferred from %s", (_, inject) => {
    const mesh = new Mesh();

    for (let count = 0; count < 6; count++)
      expect([inject(mesh, count), mesh.at("n1").findings()]).toEqual([10, []]);
  });

  test("of a node's process is named after its third stall, although it never counts as silent", () => {
    const mesh = new Mesh();
    mesh.slackMs = 5_000;

    const findings = [1, 2, 3].map(() => {
      mesh.frozen.add("n2");
      mesh.run(3_000);
      mesh.frozen.clear();
      mesh.run(4_000);
      return mesh.findings();
    });

    expect(findings).toEqual([[], [], ["n2 node"]]);
  });

  test.each([
    [3_000, ["n1 disk"]],
    [1_800, []],
  ])(
    "of a busy machine's disk, with syncs of %i ms, has the findings %j",
    (pendingSyncMs, expected) => {
      const mesh = new Mesh();
      mesh.slackMs = 2_000;

      for (let count = 0; count < 3; count++) episode(mesh, { n1: { pendingSyncMs } });

      expect(mesh.findings()).toEqual(expected);
    },
  );

  test("of all disks is named, but moves nothing", () => {
    const mesh = new Mesh();

    for (let count = 0; count < 6; count++)
      expect(episode(mesh, { n1: HUNG, n2: HUNG, n3: HUNG })).toBe(10);

    expect(mesh.findings()).toEqual(IDS.map((id) => `${id} disk`));
  });

  test("with long episodes counts against fault tolerance in its first gap", () => {
    const mesh = new Mesh();
    for (const id of IDS) mesh.facts[id] = { uptimeMs: 60_000 };

    episode(mesh, { n2: HUNG }, { faultMs: 25_000 });

    expect(mesh.at("n1").findings()).toMatchObject([{ nodeId: "n2", lasting: false }]);
  });
});

describe("a fault of the leader", () => {
  test.each<[string, Partial<FitnessReport>]>([
    ["disk", HUNG],
    ["disk", { syncMs: 400 }],
    ["disk", { freeBytes: 1_000_000 }],
    ["disk", { diskError: "EIO" }],
    ["log", { replay: { fraction: 0.4 } }],
    ["redis-access", NO_REDIS],
  ])("lowers its priority and is named as %s: %j", (part, facts) => {
    const mesh = new Mesh();
    mesh.facts["n1"] = facts;

    expect(mesh.run(1_900)).toBe(10);
    expect(mesh.run(400)).toBeLessThan(10);
    expect(mesh.findings()).toEqual([`n1 ${part}`]);
    expect(mesh.warnings).toEqual([expect.stringContaining("node n1: ")]);

    mesh.facts["n1"] = {};
    mesh.run(1_000);
    expect([mesh.priorities["n1"], mesh.findings()]).toEqual([10, []]);
  });

  test("stays named if the machine becomes busy", () => {
    const mesh = new Mesh();
    mesh.facts["n1"] = { syncMs: 400 };
    mesh.run(3_000);
    mesh.slackMs = 5_000;

    expect(mesh.findings()).toEqual(["n1 disk"]);
  });

  test("makes the fittest follower the successor", () => {
    const mesh = new Mesh();
    Object.assign(mesh.facts, { n1: NO_REDIS, n2: { syncMs: 400 } });
    mesh.run(4_000);

    const { n1 = 0, n2 = 0, n3 = 0 } = mesh.priorities;
    expect([n1 < n2, n2 < n3]).toEqual([true, true]);
  });

  test("includes using a primary that has been replaced", () => {
    const mesh = new Mesh();
    const replaced = { redisPrimary: "b:6380", redisEpoch: 2 };
    Object.assign(mesh.facts, { n1: { redisPrimary: "a:6380", redisEpoch: 1 }, n2: replaced });

    expect(mesh.run(6_000)).toBeLessThan(10);
    expect(mesh.findings()).toEqual(["n1 redis-access"]);
  });
});

describe("nothing moves", () => {
  const offset = fc.integer({ min: 0, max: 19 }).map((steps) => steps * STEP_MS);

  test("for a fault that all nodes share, if they notice its start and end up to 1.6 s apart", async () => {
    const fault = fc.constantFrom(NO_REDIS, HUNG, { syncMs: 400 });
    const order = fc.shuffledSubarray(IDS, { minLength: 3 });
    await fc.assert(
      fc.property(
        fc.tuple(offset, offset, offset),
        fault,
        order,
        order,
        (offsets, facts, startOrder, endOrder) => {
          const mesh = new Mesh(offsets);
          for (const [phase, ids] of [startOrder, endOrder].entries()) {
            for (const id of ids) {
              mesh.facts[id] = phase === 0 ? facts : {};
              expect(mesh.run(800)).toBe(10);
              expect(IDS.flatMap((one) => mesh.at(one).sidelinedBy ?? [])).toEqual([]);
            }
            expect(mesh.run(4_000)).toBe(10);
          }
        },
      ),
      { seed: 1, numRuns: 100 },
    );
  });

  test("to a disk that is only slightly faster", () => {
    const mesh = new Mesh();
    Object.assign(mesh.facts, { n1: { syncMs: 250 }, n2: { syncMs: 150 }, n3: { syncMs: 190 } });

    expect(mesh.run(10_000)).toBe(10);
  });

  test("for a sync that is late because the machine is short of CPU time", () => {
    const mesh = new Mesh();
    mesh.slackMs = 2_000;
    mesh.facts["n1"] = HUNG;

    expect([mesh.run(10_000), mesh.findings()]).toEqual([10, []]);
  });

  test("to nodes that have stopped reporting", () => {
    const mesh = new Mesh();
    mesh.cuts.add("n2 n1").add("n3 n1");
    mesh.run(4_000);
    mesh.facts["n1"] = NO_REDIS;

    expect(mesh.run(10_000)).toBe(10);
  });
});

test("an unfit follower is sidelined until it recovers", () => {
  const mesh = new Mesh();
  const seen: unknown[] = [];
  mesh.at("n2").onChange(() => seen.push(mesh.at("n2").sidelinedBy));

  for (const facts of [NO_REDIS, HUNG, {}]) {
    mesh.facts["n2"] = facts;
    mesh.run(4_000);
  }

  expect(seen).toEqual(["no-redis", "stalled", undefined]);
});

describe("packet loss", () => {
  const withPrimaryOn = (id: string): Mesh => {
    const mesh = new Mesh();
    for (const one of IDS) mesh.facts[one] = { redisPrimary: `host-${id}:6380` };
    return mesh;
  };
  const requests = (mesh: Mesh) => IDS.map((id) => mesh.at(id).lossyHosts.join());

  test("of one machine moves the leader, and makes one other machine ask for a failover", () => {
    const mesh = withPrimaryOn("n1");
    Object.assign(mesh.lossy, { n2: ["n1"], n3: ["n1"] });
    mesh.run(6_000);

    const { n1 = 0, n2 = 0 } = mesh.priorities;
    expect(n1).toBeLessThan(n2);
    expect(requests(mesh)).toEqual(["", "host-n1", ""]);
    expect(mesh.findings()).toContain("n1 node");
  });

  test.each([
    ["n2", true],
    ["n3", false],
  ])(
    "on the leader's link to n2 moves only the leader, if the primary is on %s: %s",
    (id, moves) => {
      const mesh = withPrimaryOn(id);
      mesh.lossy["n2"] = ["n1"];

      expect(mesh.run(6_000) < 10).toBe(moves);
      expect(requests(mesh)).toEqual(["", "", ""]);
      expect(mesh.findings()).toContain("n2 link n1");
    },
  );
});

describe("the leader names", () => {
  const cutOff = { part: "link", message: "cut off", peerHost: "host-n3", down: false };
  const down = { part: "redis", message: "down", peerHost: "", down: true };

  test("a one-way cut between its followers", () => {
    const mesh = new Mesh();
    mesh.cuts.add("n2 n3");
    mesh.run(10_000);

    expect(mesh.findings()).toEqual(["n3 link n2"]);
  });

  test("a link that a Sentinel reports, unless the process at its other end is down", () => {
    const mesh = new Mesh();
    mesh.facts["n2"] = { machineProblems: [cutOff] };
    mesh.run(6_000);
    expect(mesh.findings()).toEqual(["n2 link n3"]);

    mesh.facts["n3"] = { machineProblems: [{ ...down, down: false }] };
    mesh.run(6_000);
    expect(mesh.findings()).toEqual(["n3 redis", "n2 link n3"]);

    mesh.facts["n3"] = { machineProblems: [down] };
    mesh.run(6_000);
    expect(mesh.findings()).toEqual(["n3 redis"]);
  });

  test("the disk of a node that reported its failure and exited", () => {
    const mesh = new Mesh();
    mesh.facts["n3"] = { diskError: "ENOSPC" };
    mesh.run(1_000);
    mesh.cuts.add("n3 n1").add("n3 n2");
    mesh.run(10_000);

    expect(mesh.findings()).toEqual(["n3 node", "n3 disk"]);
  });

  test.each<[string, (mesh: Mesh) => unknown]>([
    ["two hung disks of an idle mesh", (mesh) => Object.assign(mesh.facts, { n2: HUNG, n3: HUNG })],
    ["an entry that no majority stores", (mesh) => (mesh.uncommitted = 1)],
  ])("that nothing commits: %s", (_, inject) => {
    const mesh = new Mesh();
    inject(mesh);
    mesh.run(8_000);

    expect([mesh.findings()[0], mesh.at("n1").isCommitStalled]).toEqual(["commit", true]);
  });

  test("that nothing commits for exactly as long as calls are rejected", () => {
    const mesh = new Mesh();
    const leader = mesh.at("n1");
    const changes: boolean[] = [];
    leader.onChange(() => changes.push(leader.isCommitStalled));

    for (const facts of [HUNG, {}]) {
      Object.assign(mesh.facts, { n2: facts, n3: facts });
      for (let ms = 0; ms < 8_000; ms += STEP_MS) {
        mesh.run(STEP_MS);
        expect(mesh.findings().includes("commit")).toBe(leader.isCommitStalled);
      }
    }

    expect(changes).toEqual([true, false]);
  });
});
