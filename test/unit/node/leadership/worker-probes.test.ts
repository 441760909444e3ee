// Tests that a leader probes silent nodes and revokes the tasks of those that are still alive.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { NOT_REACHED } from "../../../../src/node/api/peers/liveness-service.js";
import type { ProbeRequest, ProbeResponse } from "../../../../src/gen/mesh/v1/liveness_service.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import { WorkerProbes } from "../../../../src/node/leadership/worker-probes.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { taskReport, workerHello } from "../../../support/queue-fixtures.js";

const LEASE_MS = 1_000;
const LAST_INDEX = 42;
type Responder = (request: ProbeRequest) => ProbeResponse;

const dead: Responder = () => NOT_REACHED;
const alive: Responder = ({ revocation }) => ({
  reached: true,
  revoked: revocation !== undefined,
  startedAtMs: 1,
  reports: [],
});

/** A leader n1 with workers n2, n3 and n4. The test sets each address's response to probes. */
function createHarness(options = {}) {
  const clock = { ms: 0 };
  const workers = new WorkerDirectory(LEASE_MS, 0, 0);
  for (const id of ["n1", "n2", "n3", "n4"]) {
    workers.attach(workerHello(id), 0, 0);
    workers.recordGrant(id, 0);
  }
  const responders = new Map<string, Responder>();
  const sentProbes: { readonly at: string; readonly request: ProbeRequest }[] = [];
  const reclaimed: { node: string; index: number; reports: readonly TaskReport[] }[] = [];
  const state = { leads: true };
  const reported: TaskReport[] = [];
  const attempts = {
    report: (_node: string, reports: readonly TaskReport[]) => void reported.push(...reports),
    handleRevocation: (node: string, index: number, reports: readonly TaskReport[]) =>
      reclaimed.push({ node, index, reports }),
  };
  const probes = new WorkerProbes({
    nodeId: "n1",
    meshId: "mesh",
    leaseMs: LEASE_MS,
    leader: () => (state.leads ? { workers, attempts } : undefined),
    term: () => 3,
    lastIndex: () => LAST_INDEX,
    probe: (address, request) => {
      const at = address.replace(":50051", "");
      sentProbes.push({ at, request });
      return Promise.resolve((responders.get(at) ?? dead)(request));
    },
    monotonicMs: () => clock.ms,
    random: () => 0,
    logger: { warn: () => undefined } as never,
    ...options,
  });
  /** Advances time, granting leases to every node except `silent`. */
  const advance = async (ms: number, silent: string): Promise<void> => {
    for (let elapsedMs = 0; elapsedMs < ms; elapsedMs += 10) {
      clock.ms += 10;
      for (const id of ["n1", "n2", "n3", "n4"])
        if (id !== silent) workers.recordGrant(id, clock.ms);
      await vi.advanceTimersByTimeAsync(10);
    }
  };
  const reachability = (id: string) => workers.get(id)?.reachability;
  const acceptsWork = (id: string) =>
    [...workers.all()].some((w) => w.id === id && workers.acceptsWork(w));
  return {
    workers,
    responders,
    sentProbes,
    reclaimed,
    reported,
    state,
    probes,
    advance,
    reachability,
    acceptsWork,
  };
}

describe("a leader with a silent node", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setInterval", "clearInterval"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("does not probe itself or nodes that renew their leases", async () => {
    const { sentProbes, advance } = createHarness();
    await advance(3 * LEASE_MS, "n1");
    expect(sentProbes).toEqual([]);
  });

  test("probes a resting node only once its Raft messages stop", async () => {
    const { workers, sentProbes, advance } = createHarness({ longLeaseMs: 30_000 });
    workers.recordGrant("n2", 0, 30_000);
    workers.setPace("n2", { idle: true });
    for (let nowMs = 0; nowMs < 2_000; nowMs += 200) {
      workers.recordRaftMessage("n2", nowMs);
      await advance(200, "n2");
    }
    expect(sentProbes).toEqual([]);

    await advance(0.6 * LEASE_MS, "n2");
    expect(sentProbes[0]).toMatchObject({ at: "n2", request: { revocation: undefined } });
  });

  test("probes the node directly first, and revokes nothing if it responds", async () => {
    const { responders, sentProbes, reclaimed, advance, reachability } = createHarness();
    responders.set("n2", alive);

    await advance(0.8 * LEASE_MS, "n2");

    expect(sentProbes[0]).toMatchObject({ at: "n2", request: { nodeId: "n2", direct: true } });
    expect(sentProbes.every(({ request }) => request.revocation === undefined)).toBe(true);
    expect(reclaimed).toEqual([]);
    expect(reachability("n2")).toBe("direct");
  });

  test("revokes the tasks of a node that responds but does not renew its lease", async () => {
    const { responders, reclaimed, advance, workers } = createHarness();
    responders.set("n2", (request) => ({ ...alive(request), reports: [taskReport("a", 1)] }));

    await advance(0.95 * LEASE_MS, "n2");

    expect(workers.isLost("n2", 0.95 * LEASE_MS)).toBe(false);
    expect(reclaimed[0]).toMatchObject({ node: "n2", index: LAST_INDEX });
    expect(reclaimed[0]?.reports.map(({ taskId }) => taskId)).toEqual(["a"]);
  });

  test.for([
    ["postpones the probe under a long lease", 30 * LEASE_MS, 0],
    ["does not postpone the probe beyond the lease", LEASE_MS, 1],
  ] as const)("a shortage of CPU time %s", async ([, longLeaseMs, revocations]) => {
    const { responders, sentProbes, reclaimed, advance } = createHarness({
      longLeaseMs,
      slackMs: () => LEASE_MS,
    });
    responders.set("n3", alive);

    await advance(0.8 * LEASE_MS, "n2");

    expect([reclaimed.length, sentProbes.length > 0]).toEqual([revocations, revocations > 0]);
  });

  test("probes through peers if the node does not respond, and reclaims the tasks that they revoke", async () => {
    const { responders, sentProbes, reclaimed, advance, reachability, acceptsWork } =
      createHarness();
    responders.set("n3", alive);

    await advance(0.8 * LEASE_MS, "n2");

    const relayed = sentProbes.filter(({ at }) => at !== "n2");
    expect(new Set(relayed.map(({ at }) => at))).toEqual(new Set(["n3", "n4"]));
    expect(relayed[0]?.request).toEqual({
      meshId: "mesh",
      nodeId: "n2",
      direct: false,
      revocation: { term: 3, index: LAST_INDEX },
      startedAtMs: 1,
    });
    expect(reclaimed[0]).toMatchObject({ node: "n2", index: LAST_INDEX });
    expect([reachability("n2"), acceptsWork("n2")]).toEqual(["through-peers", false]);
  });

  test("leaves an unreachable node's tasks to lease expiry", async () => {
    const { reclaimed, advance, reachability, acceptsWork } = createHarness();

    await advance(3 * LEASE_MS, "n2");

    expect(reclaimed).toEqual([]);
    expect([reachability("n2"), acceptsWork("n2")]).toEqual(["none", false]);
  });

  test("reclaims nothing if another process responds under the node's id", async () => {
    const { responders, reclaimed, advance } = createHarness();
    responders.set("n2", (request) => ({ ...alive(request), startedAtMs: 2 }));

    await advance(3 * LEASE_MS, "n2");

    expect(reclaimed).toEqual([]);
  });

  test("reclaims nothing, but takes the results, if the node does not confirm the revocation", async () => {
    const { responders, reclaimed, reported, advance } = createHarness();
    const reports = [taskReport("a", 3)];
    responders.set("n2", (request) => ({ ...alive(request), revoked: false, reports }));

    await advance(3 * LEASE_MS, "n2");

    expect(reclaimed).toEqual([]);
    expect(reported).toContain(reports[0]);
  });

  test("repeats an unconfirmed revocation through the peers before the lease expires", async () => {
    const { responders, sentProbes, reclaimed, advance } = createHarness();
    let requests = 0;
    responders.set("n3", (request) => ({ ...alive(request), revoked: ++requests > 3 }));

    await advance(0.95 * LEASE_MS, "n2");

    expect(reclaimed).toMatchObject([{ node: "n2" }]);
    // Each direct probe would have to time out first.
    expect(sentProbes.filter(({ at }) => at === "n2")).toHaveLength(1);
  });

  test("assigns work to the node again once it has a lease", async () => {
    const { responders, advance, reachability, acceptsWork } = createHarness();
    responders.set("n3", alive);
    await advance(LEASE_MS, "n2");
    expect(acceptsWork("n2")).toBe(false);

    await advance(100, "nobody");

    expect([reachability("n2"), acceptsWork("n2")]).toEqual(["direct", true]);
  });

  test("probes a lost node periodically, and stops after stepping down", async () => {
    const { sentProbes, state, advance } = createHarness();
    await advance(2 * LEASE_MS, "n2");
    const before = sentProbes.length;
    await advance(2_000, "n2");
    // Each round probes the node and its two peers.
    expect(sentProbes.length - before).toBeLessThanOrEqual(9);
    expect(sentProbes.length).toBeGreaterThan(before);

    state.leads = false;
    const countAtStepDown = sentProbes.length;
    await advance(3_000, "n2");
    expect(sentProbes.length).toBe(countAtStepDown);
  });
});
