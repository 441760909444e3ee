import * as fc from "fast-check";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { type SimulatedNode, SimulatedPresence } from "./simulated-presence.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const advance = (ms: number) => vi.advanceTimersByTimeAsync(ms);

async function startSimulation(
  delaysMs = [1, 5, 50],
  workerId?: string,
  setUp?: (node: SimulatedNode, at: number) => void,
) {
  vi.clearAllTimers();
  const mesh = new SimulatedPresence(delaysMs, workerId, setUp);
  await advance(500);
  return mesh;
}

const FAULTS = {
  reset: (node: SimulatedNode) => node.reset(),
  lockOut: (node: SimulatedNode) => Object.assign(node, { rejects: true }).reset(),
  blackhole: (node: SimulatedNode) => node.blackhole(),
  kill: (node: SimulatedNode) => node.stop(false),
  stop: (node: SimulatedNode) => node.stop(true),
  cutFromLeader: (node: SimulatedNode) => void (node.cutFromLeaderAtMs ??= Date.now()),
  lag: (node: SimulatedNode) => void (node.closeLagMs = 2_000),
  stall: (node: SimulatedNode) => void (node.stalledUntilMs = Date.now() + 1_500),
  repair: (node: SimulatedNode) => {
    Object.assign(node, { rejects: false, cutFromLeaderAtMs: undefined, closeLagMs: 0 }).heal();
    node.start();
  },
};

function unsafeVerdicts({ verdicts, aborts }: SimulatedPresence): number[] {
  return verdicts.filter((atMs) => !aborts.some((ms) => ms < atMs && ms > atMs - 900));
}

test.for([
  ["worker", undefined, false],
  ["worker that sleeps at times", undefined, true],
  ["node", "n1", false],
] as const)(
  "a live %s has always aborted before the leader declares it dead",
  async ([, id, maySleep]) => {
    const step = fc.record({
      fault: fc.constantFrom(
        ...(Object.keys(FAULTS) as (keyof typeof FAULTS)[]),
        "lockOut",
        "repair",
      ),
      nodes: fc.subarray([0, 1, 2, 3], { minLength: 1 }),
      elects: fc.boolean(),
      sleeps: maySleep ? fc.boolean() : fc.constant(false),
      waitMs: fc.oneof(fc.nat(1_500), fc.nat(1_500), fc.nat(11_000)),
    });
    const delays = fc.array(fc.nat(100), { minLength: 1, maxLength: 4 });
    let runsWithVerdict = 0;
    await fc.assert(
      fc.property(
        delays,
        fc.subarray([0, 1, 2, 3]),
        fc.array(step, { minLength: 4, maxLength: 14 }),
        async (delaysMs, proxied, steps) => {
          const mesh = await startSimulation(delaysMs, id, (node, at) => {
            node.isProxied = node.hasSidecar = proxied.includes(at);
          });
          for (const { fault, nodes, elects, sleeps, waitMs } of steps) {
            mesh.nodes
              .filter((node, at) => nodes.includes(at) && node.id !== id)
              .forEach(FAULTS[fault]);
            if (elects) mesh.elect();
            mesh.isAwake = !sleeps;
            if (!sleeps) void mesh.worker.wake();
            await advance(waitMs);
          }
          if (mesh.verdicts.length > 0) runsWithVerdict += 1;
          expect(unsafeVerdicts(mesh)).toEqual([]);
        },
      ),
      { seed: Number(process.env["SEED"] ?? 1), numRuns: Number(process.env["RUNS"] ?? 300) },
    );
    expect(runsWithVerdict).toBeGreaterThan(20);
  },
);

test("a close that is noticed late causes no verdict before the worker aborts", async () => {
  const mesh = await startSimulation([1, 1]);
  FAULTS.lag(mesh.node("n1"));
  FAULTS.lockOut(mesh.node("n1"));
  await advance(5_600);
  FAULTS.stop(mesh.node("n2"));
  await advance(5_000);

  expect(unsafeVerdicts(mesh)).toEqual([]);
});

test.for(["kill", "lockOut"] as const)(
  "presence that returns between two inquiries and ends with a %s restarts the grace period",
  async (fault) => {
    for (let offsetMs = 0; offsetMs < 100; offsetMs += 10) {
      const mesh = await startSimulation([1, 1]);
      const node = mesh.node("n2");
      await advance(offsetMs);
      FAULTS.lockOut(mesh.node("n1"));
      node.reset();
      node.blackhole();
      await advance(550);
      node.heal();
      await advance(10);
      FAULTS[fault](node);
      await advance(2_000);

      expect(mesh.verdicts).not.toEqual([]);
      expect(unsafeVerdicts(mesh)).toEqual([]);
    }
  },
);

test.for([5, 14, 20, 31])(
  "a worker is safe if its last witness lost the leader %i s ago",
  async (seconds) => {
    const mesh = await startSimulation([1, 1]);
    FAULTS.cutFromLeader(mesh.node("n2"));
    await advance(seconds * 1_000);
    FAULTS.lockOut(mesh.node("n1"));
    await advance(6_000);

    expect(unsafeVerdicts(mesh)).toEqual([]);
    expect(mesh.verdicts.length > 0).toBe(seconds > 30);
  },
);

test("a worker stops relying on a silent witness before that witness forgets it", async () => {
  const mesh = await startSimulation([1, 1]);
  mesh.node("n2").blackhole();
  await advance(7_000);
  FAULTS.lockOut(mesh.node("n1"));
  await advance(6_000);

  expect(mesh.verdicts).not.toEqual([]);
  expect(unsafeVerdicts(mesh)).toEqual([]);
});

test.for([
  ["reset", 3],
  ["blackhole", 3],
  ["stop", 3],
  ["kill", 2],
  ["lockOut", 2],
] as const)("%s of %i nodes for 20 s interrupts nothing", async ([fault, count]) => {
  const mesh = await startSimulation();
  mesh.nodes.slice(0, count).forEach(FAULTS[fault]);
  await advance(20_000);
  mesh.nodes.forEach(FAULTS.repair);
  await advance(10_000);

  expect([mesh.aborts, mesh.verdicts]).toEqual([[], []]);
});

test.for([100, 300, 500])("a lockout of %i ms interrupts nothing", async (ms) => {
  const mesh = await startSimulation([1, 1, 1]);
  mesh.nodes.forEach(FAULTS.lockOut);
  await advance(ms);
  mesh.nodes.forEach(FAULTS.repair);
  await advance(10_000);

  expect([mesh.aborts, mesh.verdicts]).toEqual([[], []]);
});

test("a slow inquiry does not count toward the grace period", async () => {
  for (let offsetMs = 0; offsetMs < 1_000; offsetMs += 100) {
    const mesh = await startSimulation([1, 1]);
    const [fast, slow] = [mesh.node("n1"), mesh.node("n2")];
    FAULTS.lockOut(fast);
    await advance(7_000 + offsetMs);
    FAULTS.lockOut(slow);
    await advance(450);
    slow.delayMs = 450;
    await advance(60);
    FAULTS.repair(fast);
    await advance(3_000);

    expect(unsafeVerdicts(mesh)).toEqual([]);
  }
});

test("a lease granted between two inquiries restarts the grace period", async () => {
  const mesh = await startSimulation([1, 1]);
  mesh.nodes.forEach(FAULTS.lockOut);
  await advance(850);
  mesh.lastGrantMs = Date.now();
  await advance(2_000);

  expect(mesh.verdicts[0]).toBeGreaterThanOrEqual(mesh.lastGrantMs + 900);
});

test("repeated resets by a witness that has lost the leader do not postpone the abort", async () => {
  const mesh = await startSimulation([1, 1]);
  FAULTS.cutFromLeader(mesh.node("n2"));
  await advance(31_000);
  FAULTS.lockOut(mesh.node("n1"));
  for (let resets = 0; resets < 6; resets += 1) {
    await advance(300);
    mesh.node("n2").reset();
  }

  expect(mesh.verdicts).not.toEqual([]);
  expect(unsafeVerdicts(mesh)).toEqual([]);
});

test.for([0, 1])("a crash is detected within 1.2 s with %i nodes down", async (downCount) => {
  const mesh = await startSimulation([1, 1, 1]);
  mesh.nodes.slice(0, downCount).forEach(FAULTS.kill);
  mesh.worker.stop();
  await advance(1_200);

  expect(mesh.verdicts).not.toEqual([]);
});

test("a node is dead within 600 ms only if its streams closed and its port rejects connections", async () => {
  const verdicts = async (closes: boolean, rejects: boolean, ms: number) => {
    const mesh = await startSimulation([1, 1, 1], "n1");
    if (closes) mesh.worker.stop();
    else mesh.nodes.forEach(FAULTS.blackhole);
    if (rejects) mesh.node("n1").stop(false);
    await advance(ms);
    return mesh.verdicts.length;
  };

  expect(await verdicts(true, false, 4_900)).toBe(0);
  expect(await verdicts(false, true, 20_000)).toBe(0);
  expect(await verdicts(true, true, 600)).toBeGreaterThan(0);
});

test.for([true, false])(
  "a killed node behind a sidecar (recognized: %s) is detected within 6 s",
  async (isProxied) => {
    const mesh = await startSimulation([1, 1, 1], "n1", (node) =>
      Object.assign(node, { isProxied, hasSidecar: true }),
    );
    mesh.worker.stop();
    FAULTS.kill(mesh.node("n1"));
    await advance(6_000);

    expect(mesh.verdicts).not.toEqual([]);
  },
);

describe("a killed node behind a sidecar is detected", () => {
  async function killNode() {
    const mesh = await startSimulation([1, 1, 1], "n1", (node) =>
      Object.assign(node, { isProxied: true, hasSidecar: true }),
    );
    mesh.worker.stop();
    FAULTS.kill(mesh.node("n1"));
    return mesh;
  }

  test("although a member stalls during the grace period", async () => {
    const mesh = await killNode();
    await advance(4_000);
    FAULTS.stall(mesh.node("n2"));
    await advance(3_000);

    expect(mesh.verdicts).not.toEqual([]);
  });

  test("although its sidecar never responds", async () => {
    const mesh = await killNode();
    mesh.node("n1").stalledUntilMs = Infinity;
    await advance(8_000);

    expect(mesh.verdicts).not.toEqual([]);
  });

  test("by a leader that is elected 2.5 s later", async () => {
    const mesh = await killNode();
    await advance(2_500);
    mesh.elect();
    await advance(5_500);

    expect(mesh.verdicts).not.toEqual([]);
  });
});

test("a frozen member delays the verdict on a node's closed port by only 1 s per round", async () => {
  const mesh = await startSimulation([1, 1, 1], "n1");
  mesh.worker.stop();
  FAULTS.kill(mesh.node("n1"));
  await advance(150);
  mesh.node("n2").stalledUntilMs = Infinity;
  await advance(3_500);

  expect(mesh.verdicts).not.toEqual([]);
});

test("the last surviving node keeps its tasks", async () => {
  const mesh = await startSimulation([1, 1, 1], "n1");
  mesh.nodes.slice(1).forEach(FAULTS.kill);
  await advance(20_000);

  expect(mesh.aborts).toEqual([]);
});

test("a worker whose nodes are slow to respond connects to each only once", async () => {
  const mesh = new SimulatedPresence([1_200, 1_200, 1_200], undefined, undefined, 800);
  await advance(20_000);

  expect(mesh.nodes.map((node) => node.handshakes)).toEqual([1, 1, 1]);
});

describe("a worker that sleeps", () => {
  async function sleepFor(ms: number) {
    const mesh = await startSimulation([1, 5, 50]);
    mesh.isAwake = false;
    await advance(ms);
    return mesh;
  }

  /** Returns the time until its first task may start. */
  async function wake(mesh: SimulatedPresence): Promise<number> {
    mesh.isAwake = true;
    let waiting = mesh.worker.wake()?.then(() => (waiting = undefined));
    const startMs = Date.now();
    for (let ms = 0; ms < 1_000; ms += 1) if (waiting !== undefined) await advance(1);
    return Date.now() - startMs;
  }

  test("sends no pings, has no timers, and wakes without a handshake", async () => {
    const mesh = await sleepFor(5_000);
    const pings = mesh.nodes.map((node) => node.pings);
    await advance(60_000);
    expect(mesh.nodes.map((node) => node.pings)).toEqual(pings);
    // The crash detector's timer remains.
    await vi.waitFor(() => expect(vi.getTimerCount()).toBe(1), { interval: 1 });

    expect(await wake(mesh)).toBe(100);
    expect(mesh.nodes.map((node) => node.handshakes)).toEqual([1, 1, 1]);
    expect([mesh.aborts, mesh.verdicts]).toEqual([[], []]);
  });

  test("is found dead within 1.4 s if its first task crashes it, however long it slept", async () => {
    for (let sleptMs = 1_000; sleptMs < 12_000; sleptMs += 130) {
      const mesh = await sleepFor(sleptMs);
      await wake(mesh);
      mesh.worker.stop();
      await advance(1_400);

      expect(mesh.verdicts, `after ${sleptMs} ms`).not.toEqual([]);
    }
  });

  test.for([
    ["kill", 100],
    ["blackhole", 200],
  ] as const)("waits for its witnesses after a %s of one for %i ms", async ([fault, ms]) => {
    const mesh = await sleepFor(5_000);
    FAULTS[fault](mesh.node("n1"));

    expect(await wake(mesh)).toBe(ms);
  });

  test("keeps its lease if a witness dies before it has ended its stream", async () => {
    const mesh = await sleepFor(2_000);
    FAULTS.kill(mesh.node("n1"));
    await advance(20_000);

    expect([mesh.aborts, mesh.verdicts]).toEqual([[], []]);
  });
});

describe("behind one balanced address", () => {
  const behindBalancer = () =>
    startSimulation([20, 1, 1, 1], undefined, (node, at) =>
      Object.assign(node, { isProxied: true, isFirewalled: at > 0 }),
    );

  test.for([50, 3_000, 4_000])("repeated outages of %i ms interrupt nothing", async (ms) => {
    const mesh = await behindBalancer();
    for (let outages = 0; outages < 5; outages += 1) {
      FAULTS.lockOut(mesh.node("n1"));
      await advance(ms);
      FAULTS.repair(mesh.node("n1"));
      await advance(700);
    }
    await advance(15_000);

    expect([mesh.aborts, mesh.verdicts]).toEqual([[], []]);
  });

  test("a backend that never responds interrupts nothing", async () => {
    const mesh = await behindBalancer();
    const node = mesh.node("n1");
    node.isFirewalled = true;
    node.reset();
    await advance(500);
    node.isFirewalled = false;
    await advance(15_000);

    expect([mesh.aborts, mesh.verdicts]).toEqual([[], []]);
  });

  test("a crash is detected within 6 s", async () => {
    const mesh = await behindBalancer();
    mesh.worker.stop();
    await advance(6_000);

    expect(mesh.verdicts).not.toEqual([]);
  });

  test("a crash is detected although a member stalls during the grace period", async () => {
    const mesh = await behindBalancer();
    mesh.worker.stop();
    await advance(4_000);
    FAULTS.stall(mesh.node("n2"));
    await advance(3_000);

    expect(mesh.verdicts).not.toEqual([]);
  });
});
