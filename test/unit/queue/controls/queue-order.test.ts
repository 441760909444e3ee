// Tests the choice of the next task across queues: priorities, aging, weighted shares and skipping blocked
// queues.
import * as fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import type { QueueLimits } from "../../../../src/gen/mesh/v1/queue.js";
import { QueueGates } from "../../../../src/queue/controls/queue-gates.js";
import { NO_LIMITS } from "../../../../src/queue/state/queue-table.js";
import { FairShare } from "../../../../src/queue/pending/fair-share.js";
import { PendingSet } from "../../../../src/queue/pending/pending-set.js";
import type { RunnablePredicate } from "../../../../src/queue/pending/scheduling-round.js";
import { lineName } from "../../../../src/queue/task/backlog-query.js";
import { NOW_MS, pendingTask, runningTask } from "../../../support/queue-fixtures.js";

const AGING_MS = 1_000;

/** Pending tasks with configurable queues and a manual clock. */
class QueueOrderHarness {
  readonly gates = new QueueGates();
  readonly pending = new PendingSet({ gate: this.gates, agingMs: AGING_MS });
  nowMs = NOW_MS;
  #index = 0;

  configure(name: string, limits: Partial<QueueLimits>, paused?: boolean): void {
    this.gates.configure(
      { name, paused, limits: { ...NO_LIMITS, ...limits }, configured: undefined },
      this.nowMs,
    );
    this.pending.controlsChanged(name, false);
  }

  add(queue: string, count = 1, priority = 5): void {
    for (let added = 0; added < count; added += 1) {
      this.#index += 1;
      const fields = { queue, priority, runAtMs: this.nowMs };
      this.pending.add(pendingTask(`${queue}${this.#index}`, this.#index, fields), this.#index);
    }
  }

  /** Starts up to `count` tasks in one round, and returns their queues. */
  start(count: number): string[] {
    const round = this.pending.startRound(this.nowMs);
    const queues: string[] = [];
    while (queues.length < count) {
      const task = round.take(() => true);
      if (task === undefined) break;
      queues.push(task.queue);
    }
    return queues;
  }
}

function counts(queues: readonly string[]): Record<string, number> {
  const byQueue: Record<string, number> = {};
  for (const queue of queues) byQueue[queue] = (byQueue[queue] ?? 0) + 1;
  return byQueue;
}

describe("queues at the same priority", () => {
  test("start in the same order, however the starts are split into rounds", async () => {
    const queue = fc.constantFrom("a", "b", "c", "d", "e");
    const step = fc.record({ queue, added: fc.nat(6), removed: fc.nat(30), starts: fc.nat(8) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 12 }), (steps) => {
        const harness = new QueueOrderHarness();
        const weights = new Map([["a", 2]]);
        harness.configure("a", { weight: 2 });
        const model = { tasks: [] as { queue: string; id: string }[], count: 0, pass: 0 };
        const passes = new Map<string, number>();
        const passOf = (name: string) => Math.max(passes.get(name) ?? 0, model.pass);
        for (const { queue: name, added, removed, starts } of steps) {
          harness.add(name, added);
          for (let count = 0; count < added; count += 1)
            model.tasks.push({ queue: name, id: `${name}${(model.count += 1)}` });
          for (const { id } of model.tasks.splice(removed, 1)) harness.pending.remove(id);
          const expected: string[] = [];
          while (expected.length < starts && model.tasks.length > 0) {
            const next = model.tasks.reduce((a, b) => (passOf(b.queue) < passOf(a.queue) ? b : a));
            model.tasks.splice(model.tasks.indexOf(next), 1);
            model.pass = passOf(next.queue);
            passes.set(next.queue, model.pass + 1 / (weights.get(next.queue) ?? 1));
            expected.push(next.queue);
          }
          expect(harness.start(starts)).toEqual(expected);
        }
      }),
      { seed: 1, numRuns: 300 },
    );
  });

  test("cost a round no time unless they change or have their turn", () => {
    const harness = new QueueOrderHarness();
    for (let number = 0; number < 3_000; number += 1) harness.add(`q${number}-`, 2);
    harness.start(1);
    const passOf = vi.spyOn(FairShare.prototype, "passOf");

    expect(harness.start(2)).toEqual(["q1-", "q2-"]);

    expect(passOf.mock.calls.length).toBeLessThan(10);
    passOf.mockRestore();
  });

  test("take turns, regardless of backlog size", () => {
    const harness = new QueueOrderHarness();
    harness.add("huge", 10_000);
    harness.add("small", 5);

    expect(harness.start(4)).toEqual(["huge", "small", "huge", "small"]);
    expect(counts(harness.start(6))).toEqual({ huge: 3, small: 3 });
    expect(counts(harness.start(6))).toEqual({ huge: 6 });
  });

  test("share by weight, within one round and across rounds", () => {
    const harness = new QueueOrderHarness();
    harness.configure("a", { weight: 5 });
    harness.configure("b", { weight: 3 });
    for (const queue of ["a", "b", "c"]) harness.add(queue, 2_000);

    expect(counts(harness.start(900))).toEqual({ a: 500, b: 300, c: 100 });
    const single = Array.from({ length: 900 }, () => harness.start(1)).flat();
    expect(counts(single)).toEqual({ a: 500, b: 300, c: 100 });
  });

  test("accumulate no credit while idle", () => {
    const harness = new QueueOrderHarness();
    harness.add("busy", 1_000);
    harness.start(500);
    harness.add("late", 100);

    expect(counts(harness.start(100))).toEqual({ busy: 50, late: 50 });
  });

  test("a queue that submits one task at a time gets no more than its share", () => {
    const harness = new QueueOrderHarness();
    harness.add("steady", 100);
    const started: string[] = [];
    for (let runRound = 0; runRound < 50; runRound += 1) {
      harness.add("dripping");
      started.push(...harness.start(2));
    }

    expect(counts(started)).toEqual({ steady: 50, dripping: 50 });
  });
});

describe("priority", () => {
  test("takes precedence over queue weights", () => {
    const harness = new QueueOrderHarness();
    harness.configure("a", { weight: 100 });
    harness.add("a", 3, 5);
    harness.add("b", 3, 6);

    expect(harness.start(6)).toEqual(["b", "b", "b", "a", "a", "a"]);
  });

  test("is strict until a task has aged, and then yields one start in ten", () => {
    const harness = new QueueOrderHarness();
    harness.add("lowest", 100, 0);
    harness.add("low", 100, 3);
    harness.add("high", 1_000, 9);
    harness.nowMs += AGING_MS - 1;
    expect(counts(harness.start(100))).toEqual({ high: 100 });

    harness.nowMs += 1;

    expect(counts(harness.start(100))).toEqual({ high: 90, low: 5, lowest: 5 });
    const single = Array.from({ length: 100 }, () => harness.start(1)).flat();
    expect(counts(single)).toEqual({ high: 90, low: 5, lowest: 5 });
  });

  test("divides the aged share by weight, not by age", () => {
    const harness = new QueueOrderHarness();
    harness.configure("fresh", { weight: 3 });
    harness.add("old", 100);
    harness.nowMs += 60 * AGING_MS;
    harness.add("fresh", 100);
    harness.add("high", 1_000, 9);

    expect(counts(harness.start(400))).toEqual({ high: 360, fresh: 30, old: 10 });
  });

  test("yields nothing to an aged task that no worker can run", () => {
    const harness = new QueueOrderHarness();
    harness.pending.add(
      pendingTask("gpu", 1, { priority: 0, requires: ["gpu"], runAtMs: NOW_MS }),
      1,
    );
    harness.nowMs += 20 * AGING_MS;
    harness.add("default", 1, 0);
    harness.add("b", 20, 5);

    const round = harness.pending.startRound(harness.nowMs);
    const needsNoLabels: RunnablePredicate = ({ requires }) => requires.length === 0;

    expect(
      counts(Array.from({ length: 20 }, () => round.take(needsNoLabels)?.queue ?? "")),
    ).toEqual({
      b: 20,
    });
  });
});

describe("a blocked queue", () => {
  test("is skipped while paused, and holds nothing in memory", () => {
    const harness = new QueueOrderHarness();
    harness.add("held", 1_000, 9);
    harness.configure("held", {}, true);
    harness.add("held", 1_000, 9);
    harness.add("free", 2, 0);

    expect(harness.pending.size).toBe(2);
    expect(harness.start(10)).toEqual(["free", "free"]);
    // Once resumed, it is read from Redis again.
    harness.configure("held", {}, false);
    expect(harness.pending.linesToRead(NOW_MS)).toMatchObject([{ queue: "held", priority: 9 }]);
  });

  test("is not read from Redis while it is paused", () => {
    const harness = new QueueOrderHarness();
    harness.configure("held", {}, true);
    harness.pending.addListedLine(lineName(pendingTask("a", 1, { queue: "held" })));

    expect(harness.pending.linesToRead(NOW_MS)).toEqual([]);
  });

  test("is skipped at its concurrency limit until a task finishes", () => {
    const harness = new QueueOrderHarness();
    harness.configure("few", { concurrency: 2 });
    harness.add("few", 10, 9);
    harness.add("free", 3, 0);

    expect(harness.start(4)).toEqual(["few", "few", "free", "free"]);
    harness.gates.recordEnd({ queue: "few", type: "process" });
    expect(harness.start(4)).toEqual(["few", "free"]);
  });

  test("counts tasks that are already running when a leader is elected", () => {
    const gates = new QueueGates(undefined, [runningTask("a", 1, { queue: "few" })]);
    gates.configure(
      {
        name: "few",
        paused: undefined,
        limits: { ...NO_LIMITS, concurrency: 1 },
        configured: undefined,
      },
      0,
    );

    expect(gates.opensAtMs("few", "process")).toBe(Infinity);
    gates.recordEnd({ queue: "few", type: "process" });
    expect(gates.opensAtMs("few", "process")).toBe(0);
  });

  test("reports when its rate limit allows the next start", () => {
    const harness = new QueueOrderHarness();
    harness.configure("slow", { rate: { count: 1, perMs: 250, burst: 1 } });
    harness.add("slow", 2);
    harness.add("free", 1);
    const round = harness.pending.startRound(harness.nowMs);
    const queues = [1, 2, 3].map(() => round.take(() => true)?.queue);

    expect(queues).toEqual(["slow", "free", undefined]);
    expect(round.opensAtMs).toBe(NOW_MS + 250);
  });
});

describe("for any settings and submissions", () => {
  test("no limit is exceeded, and every task eventually starts", async () => {
    const queue = fc.constantFrom("a", "b", "c");
    const limits = fc.record({
      concurrency: fc.constantFrom(0, 1, 2),
      rate: fc.constantFrom(undefined, { count: 2, perMs: 300, burst: 1 }),
      weight: fc.constantFrom(1, 4),
    });
    const action = fc.record({
      queue,
      limits,
      count: fc.nat(4),
      priority: fc.nat(9),
      slots: fc.nat(3),
    });
    await fc.assert(
      fc.property(fc.array(action, { maxLength: 60 }), (actions) => {
        const harness = new QueueOrderHarness();
        let unstarted = 0;
        const running: string[] = [];
        const runRound = (slots: number): void => {
          const started = harness.start(slots);
          unstarted -= started.length;
          running.push(...started);
          for (const [name, count] of Object.entries(counts(running))) {
            const { concurrency = 0 } = limitsByQueue.get(name) ?? {};
            // Lowering a limit only prevents new starts.
            if (concurrency > 0 && started.includes(name)) {
              expect(count).toBeLessThanOrEqual(concurrency);
            }
          }
        };
        const limitsByQueue = new Map<string, QueueLimits>();
        for (const { queue: name, limits: requested, count, priority, slots } of actions) {
          if (slots === 0) {
            harness.configure(name, requested);
            limitsByQueue.set(name, requested);
          }
          harness.add(name, count, priority);
          unstarted += count;
          runRound(slots);
          const finished = running.shift();
          if (finished !== undefined) harness.gates.recordEnd({ queue: finished, type: "process" });
          harness.nowMs += 50;
        }
        // As tasks finish and time passes, every task eventually starts.
        for (let rounds = 0; rounds < 2_000 && unstarted > 0; rounds += 1) {
          for (const finished of running.splice(0))
            harness.gates.recordEnd({ queue: finished, type: "process" });
          harness.nowMs += 50;
          runRound(3);
        }
        expect(unstarted).toBe(0);
      }),
      { numRuns: 200 },
    );
  });
});
