// Tests scheduling: order, balancing across nodes, leases and due times.
import * as fc from "fast-check";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { leastLoadedPolicy } from "../../../../src/queue/balancing/policies.js";
import type { BalancerPolicy } from "../../../../src/queue/balancing/policy.js";
import { Fifo } from "../../../../src/queue/pending/fifo.js";
import { PendingSet } from "../../../../src/queue/pending/pending-set.js";
import { PromotionClock } from "../../../../src/queue/leader/scheduler/promotion-clock.js";
import { matchTasks } from "../../../../src/queue/leader/scheduler/matching.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { NOW_MS, pendingTask, workerHello } from "../../../support/queue-fixtures.js";

const LEASE_MS = 1_000;
const HANDOVER_MS = 500;

function workersWithSlots(...concurrencies: number[]): WorkerDirectory {
  const workers = new WorkerDirectory(LEASE_MS, 0, HANDOVER_MS);
  concurrencies.forEach((concurrency, at) => {
    workers.attach(workerHello(`n${at + 1}`, { concurrency }), 0, 0);
    workers.recordGrant(`n${at + 1}`, 0);
  });
  return workers;
}

/** Matches tasks at a fixed, arbitrary time. */
function assign(...[pending, workers, policy, limit]: AssignArgs) {
  return matchTasks(pending, workers, policy, limit, NOW_MS).assigns;
}
type AssignArgs = [PendingSet, WorkerDirectory, BalancerPolicy, number];

describe("the scheduler", () => {
  test.each([
    ["equal nodes", [10, 10, 10]],
    ["unequal nodes", [4, 8, 16]],
  ])("spreads a light load over %s evenly, to within 20%", (_label, concurrencies) => {
    const workers = workersWithSlots(...concurrencies);
    const policy = leastLoadedPolicy();
    const pending = new PendingSet();
    const assignedCounts = new Map<string, number>();
    let index = 0;
    // Light load: a few tasks at a time, which finish before the next arrive.
    for (let round = 0; round < 600; round += 1) {
      index += 1;
      const count = 1 + (round % 3);
      for (let position = 0; position < count; position += 1) {
        pending.add(pendingTask(`${round}.${position}`, index, { position }), index);
      }
      for (const { nodeId, assignments } of assign(pending, workers, policy, 1_000)) {
        assignedCounts.set(nodeId, (assignedCounts.get(nodeId) ?? 0) + assignments.length);
        assignments.forEach(() => workers.adjustRunning(nodeId, -1));
      }
    }

    const counts = [...assignedCounts.values()];
    expect(counts).toHaveLength(3);
    const mean = counts.reduce((sum, count) => sum + count, 0) / counts.length;
    for (const count of counts) expect(Math.abs(count - mean) / mean).toBeLessThanOrEqual(0.2);
  });

  test("fills every slot exactly once under full load", () => {
    const workers = workersWithSlots(4, 8, 16);
    const pending = new PendingSet();
    for (let at = 1; at <= 100; at += 1) pending.add(pendingTask(`t${at}`, at), at);

    const assigns = assign(pending, workers, leastLoadedPolicy(), 1_000);

    const slots = assigns.map(({ nodeId, assignments }) => `${nodeId} ${assignments.length}`);
    expect(slots.sort()).toEqual(["n1 4", "n2 8", "n3 16"]);
    expect(pending.size).toBe(72);
    expect(assign(pending, workers, leastLoadedPolicy(), 1_000)).toEqual([]);
  });

  test("assigns a task only to a node that has its type and all its labels", () => {
    const workers = workersWithSlots(4);
    workers.attach(workerHello("gpu", { labels: ["gpu", "eu"] }), 0, 0);
    workers.attach(workerHello("mail", { labels: ["gpu", "eu"], types: ["mail"] }), 0, 0);
    for (const id of ["gpu", "mail"]) workers.recordGrant(id, 0);
    const pending = new PendingSet();
    pending.add(pendingTask("a", 1, { requires: ["gpu", "eu"] }), 1);
    pending.add(pendingTask("b", 2, { requires: ["gpu", "us"] }), 2);

    const assigns = assign(pending, workers, leastLoadedPolicy(), 10);

    expect(assigns.map(({ nodeId }) => nodeId)).toEqual(["gpu"]);
    expect(pending.get("b")).toBeDefined();
  });

  test("assigns nothing to a drained or detached node", () => {
    const workers = workersWithSlots(4, 4);
    workers.drain("n1");
    workers.detach("n2");
    const pending = new PendingSet();
    pending.add(pendingTask("a", 1), 1);

    expect(assign(pending, workers, leastLoadedPolicy(), 10)).toEqual([]);
  });
});

describe("the leader's view of a node's lease", () => {
  test("expires a safety margin after the lease from the last grant", () => {
    const workers = workersWithSlots(4);
    workers.recordGrant("n1", 5_000);

    expect(workers.isLost("n1", 5_000 + LEASE_MS)).toBe(false);
    expect(workers.isLost("n1", 5_000 + LEASE_MS * 1.25 + 1)).toBe(true);
  });

  test("allows for the previous leader's grant if the node has not attached in this term", () => {
    const workers = workersWithSlots();
    const oldLeaderLastGrantMs = HANDOVER_MS;

    expect(workers.isLost("unseen", oldLeaderLastGrantMs + LEASE_MS)).toBe(false);
    expect(workers.isLost("unseen", HANDOVER_MS + LEASE_MS * 1.25 + 1)).toBe(true);
  });
});

describe("the order of pending tasks of one kind", () => {
  test("matches a sorted list under any inserts and removals", async () => {
    const step = fc.record({
      act: fc.constantFrom("insert", "insert", "shift", "pop", "remove" as const),
      sequence: fc.nat(40),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
        const fifo = new Fifo();
        let model: number[] = [];
        for (const { act: action, sequence } of steps) {
          if (action === "insert") {
            const isNew = !model.includes(sequence);
            expect(fifo.insert(pendingTask(`t${sequence}`, 1, { sequence }))).toBe(isNew);
            if (isNew) model = [...model, sequence].sort((a, b) => a - b);
          } else if (action === "shift") expect(fifo.shift()?.sequence).toBe(model.shift());
          else if (action === "pop") expect(fifo.pop()?.sequence).toBe(model.pop());
          else {
            expect(fifo.remove(sequence)).toBe(model.includes(sequence));
            model = model.filter((each) => each !== sequence);
          }
          expect([fifo.size, fifo.first()?.sequence, fifo.last()?.sequence]).toEqual([
            model.length,
            model[0],
            model.at(-1),
          ]);
        }
      }),
    );
  });
});

describe("the promotion timer", () => {
  beforeEach(() => {
    vi.useFakeTimers({ now: NOW_MS });
  });
  afterEach(() => {
    vi.useRealTimers();
  });

  test("fires at the earliest due time, and only once until the promotion is applied", () => {
    let timerCalls = 0;
    const clock = new PromotionClock(Date.now, () => (timerCalls += 1));
    clock.schedule(NOW_MS + 500);
    clock.schedule(NOW_MS + 100);
    clock.schedule(NOW_MS + 300);

    vi.advanceTimersByTime(99);
    expect(timerCalls).toBe(0);
    vi.advanceTimersByTime(1);
    expect(timerCalls).toBe(1);
    expect(clock.tryBegin(Date.now())).toBe(true);
    expect(clock.tryBegin(Date.now())).toBe(false);
    clock.complete(NOW_MS + 300);
    vi.advanceTimersByTime(200);
    expect(timerCalls).toBe(2);
  });

  test("supports delays beyond the maximum of one timer", () => {
    let timerCalls = 0;
    const clock = new PromotionClock(Date.now, () => (timerCalls += 1));
    clock.schedule(NOW_MS + 2 ** 31 + 1_000);

    vi.advanceTimersByTime(2 ** 31);
    expect(timerCalls).toBe(0);
    vi.advanceTimersByTime(1_001);
    expect(timerCalls).toBe(1);
  });

  test("sets no timer once it is stopped", () => {
    const clock = new PromotionClock(Date.now, () => undefined);
    clock.schedule(NOW_MS + 500);
    clock.stop();
    clock.schedule(NOW_MS + 100);
    clock.complete(NOW_MS + 200);

    expect(vi.getTimerCount()).toBe(0);
  });
});
