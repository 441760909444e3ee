// Tests that a leader probes silent nodes and revokes the tasks of those that are still alive.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { NOT_REACHED } from "../../../src/node/api/peers/liveness-service.js";
import type { ProbeRequest, ProbeResponse } from "../../../src/gen/mesh/v1/liveness_service.js";
import type { TaskReport } from "../../../src/gen/mesh/v1/worker_service.js";
import { WorkerProbes } from "../../../src/node/leadership/worker-probes.js";
import { WorkerDirectory } from "../../../src/queue/leader/worker-directory.js";
import { taskReport, workerHello } from "../../support/queue-fixtures.js";

const LEASE_MS = 1_000;
const LAST_INDEX = 42;
type Answer = (request: ProbeRequest) => ProbeResponse;

const dead: Answer = () => NOT_REACHED;
const alive: Answer = ({ revocation }) => ({
  reached: true,
  revoked: revocation !== undefined,
  startedAtMs: 1,
  reports: [],
});

/** A leader n1 with workers n2, n3 and n4. The test sets each address's response to probes. */
function bench(options = {}) {
  const clock = { ms: 0 };
  const workers = new WorkerDirectory(LEASE_MS, 0, 0);
  for (const id of ["n1", "n2", "n3", "n4"]) {
    workers.attach(workerHello(id), 0, 0);
    workers.granted(id, 0);
  }
  const answers = new Map<string, Answer>();
  const asked: { readonly at: string; readonly request: ProbeRequest }[] = [];
  const taken: { node: string; index: number; reports: readonly TaskReport[] }[] = [];
  const state = { leads: true };
  const attempts = {
    revoked: (node: string, index: number, reports: readonly TaskReport[]) =>
      taken.push({ node, index, reports }),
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
      asked.push({ at, request });
      return Promise.resolve((answers.get(at) ?? dead)(request));
    },
    monotonicMs: () => clock.ms,
    random: () => 0,
    logger: { warn: () => undefined } as never,
    ...options,
  });
  /** Advances time, granting leases to every node except `silent`. */
  const pass = async (ms: number, silent: string): Promise<void> => {
    for (let passed = 0; passed < ms; passed += 10) {
      clock.ms += 10;
      for (const id of ["n1", "n2", "n3", "n4"]) if (id !== silent) workers.granted(id, clock.ms);
      await vi.advanceTimersByTimeAsync(10);
    }
  };
  const reachability = (id: string) => workers.get(id)?.reachability;
  const takesWork = (id: string) =>
    [...workers.all()].some((w) => w.id === id && workers.takesWork(w));
  return { workers, answers, asked, taken, state, probes, pass, reachability, takesWork };
}

describe("a leader with a silent node", () => {
  beforeEach(() => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("does not probe itself or nodes that renew their leases", async () => {
    const { asked, pass } = bench();
    await pass(3 * LEASE_MS, "n1");
    expect(asked).toEqual([]);
  });

  test("probes the node directly first, and revokes nothing if it responds", async () => {
    const { answers, asked, taken, pass, reachability } = bench();
    answers.set("n2", alive);

    await pass(0.8 * LEASE_MS, "n2");

    expect(asked[0]).toMatchObject({ at: "n2", request: { nodeId: "n2", direct: true } });
    expect(asked.every(({ request }) => request.revocation === undefined)).toBe(true);
    expect(taken).toEqual([]);
    expect(reachability("n2")).toBe("direct");
  });

  test("revokes the tasks of a node that responds but does not renew its lease", async () => {
    const { answers, taken, pass, workers } = bench();
    answers.set("n2", (request) => ({ ...alive(request), reports: [taskReport("a", 1)] }));

    await pass(0.95 * LEASE_MS, "n2");

    expect(workers.isLost("n2", 0.95 * LEASE_MS)).toBe(false);
    expect(taken[0]).toMatchObject({ node: "n2", index: LAST_INDEX });
    expect(taken[0]?.reports.map(({ taskId }) => taskId)).toEqual(["a"]);
  });

  test.for([
    ["postpones the probe under a long lease", 30 * LEASE_MS, 0],
    ["does not postpone the probe beyond the lease", LEASE_MS, 1],
  ] as const)("a shortage of CPU time %s", async ([, longLeaseMs, revocations]) => {
    const { answers, asked, taken, pass } = bench({ longLeaseMs, slackMs: () => LEASE_MS });
    answers.set("n3", alive);

    await pass(0.8 * LEASE_MS, "n2");

    expect([taken.length, asked.length > 0]).toEqual([revocations, revocations > 0]);
  });

  test("probes through peers if the node does not respond, and reclaims the tasks that they revoke", async () => {
    const { answers, asked, taken, pass, reachability, takesWork } = bench();
    answers.set("n3", alive);

    await pass(0.8 * LEASE_MS, "n2");

    const relayed = asked.filter(({ at }) => at !== "n2");
    expect(new Set(relayed.map(({ at }) => at))).toEqual(new Set(["n3", "n4"]));
    expect(relayed[0]?.request).toEqual({
      meshId: "mesh",
      nodeId: "n2",
      direct: false,
      revocation: { term: 3, index: LAST_INDEX },
      startedAtMs: 1,
    });
    expect(taken[0]).toMatchObject({ node: "n2", index: LAST_INDEX });
    expect([reachability("n2"), takesWork("n2")]).toEqual(["through-peers", false]);
  });

  test("leaves an unreachable node's tasks to lease expiry", async () => {
    const { taken, pass, reachability, takesWork } = bench();

    await pass(3 * LEASE_MS, "n2");

    expect(taken).toEqual([]);
    expect([reachability("n2"), takesWork("n2")]).toEqual(["none", false]);
  });

  test("reclaims nothing if another process responds under the node's id", async () => {
    const { answers, taken, pass } = bench();
    answers.set("n2", (request) => ({ ...alive(request), startedAtMs: 2 }));

    await pass(3 * LEASE_MS, "n2");

    expect(taken).toEqual([]);
  });

  test("reclaims nothing if the node does not confirm the revocation", async () => {
    const { answers, taken, pass } = bench();
    answers.set("n2", (request) => ({ ...alive(request), revoked: false }));

    await pass(3 * LEASE_MS, "n2");

    expect(taken).toEqual([]);
  });

  test("assigns work to the node again once it has a lease", async () => {
    const { answers, pass, reachability, takesWork } = bench();
    answers.set("n3", alive);
    await pass(LEASE_MS, "n2");
    expect(takesWork("n2")).toBe(false);

    await pass(100, "nobody");

    expect([reachability("n2"), takesWork("n2")]).toEqual(["direct", true]);
  });

  test("probes a lost node periodically, and stops after stepping down", async () => {
    const { asked, state, pass } = bench();
    await pass(2 * LEASE_MS, "n2");
    const before = asked.length;
    await pass(2_000, "n2");
    // Each round probes the node and its two peers.
    expect(asked.length - before).toBeLessThanOrEqual(9);
    expect(asked.length).toBeGreaterThan(before);

    state.leads = false;
    const atEnd = asked.length;
    await pass(3_000, "n2");
    expect(asked.length).toBe(atEnd);
  });
});
