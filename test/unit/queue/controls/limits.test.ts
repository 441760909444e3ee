// The order and timing of starts under the settings of keys and under named limits.
import * as fc from "fast-check";
import { describe, expect, test } from "vitest";
import { ConfigureLimitCommand } from "../../../../src/gen/mesh/v1/command.js";
import type { Limit } from "../../../../src/gen/mesh/v1/limit.js";
import { QueueGates } from "../../../../src/queue/controls/queue-gates.js";
import { PENDING_LIMITS, PendingSet } from "../../../../src/queue/pending/pending-set.js";
import { NO_LIMIT } from "../../../../src/queue/state/limit-table.js";
import { NO_LIMITS, QueueTable } from "../../../../src/queue/state/queue-table.js";
import type { PendingTask } from "../../../../src/queue/task/pending-task.js";
import { NOW_MS, pendingTask } from "../../../support/queue-fixtures.js";

interface Kind {
  key?: string;
  queue?: string;
  type?: string;
  priority?: number;
  uses?: Record<string, number>;
}

const perSecond = (count: number, burst = 1) => ({ count, perMs: 1_000, burst });

/** A leader's scheduler with a manual clock. Its changes also reach the table that a next leader starts from. */
class Scheduler {
  readonly committed = new QueueTable();
  gates = new QueueGates();
  pending = new PendingSet({ gate: this.gates, agingMs: 60_000 });
  nowMs = NOW_MS;
  readonly started: { label: string; atMs: number; task: PendingTask }[] = [];
  running: PendingTask[] = [];
  readonly #waiting = new Map<string, PendingTask>();

  change(change: Partial<ConfigureLimitCommand>, limit: Partial<Limit> = {}): void {
    const command = {
      ...ConfigureLimitCommand.decode(new Uint8Array()),
      fields: Object.keys(limit),
      limit: { ...NO_LIMIT, ...limit },
      ...change,
    };
    this.committed.limits.configure(command, this.nowMs);
    this.gates.configureLimit(command, this.nowMs);
    if (command.key !== "") this.pending.keyChanged(command.key);
  }

  set(name: string, limit: Partial<Limit>): void {
    this.change({ name }, limit);
  }

  limitKey(key: string, queue: string, limit: Partial<Limit>): void {
    this.change({ key, queues: [queue] }, limit);
  }

  add(label: string, count: number, { key, uses, ...fields }: Kind = {}): void {
    for (let added = 0; added < count; added += 1) {
      const index = this.#waiting.size + this.started.length + 1;
      const items = Object.entries(uses ?? {}).map(([name, amount]) => ({ name, amount }));
      const task = pendingTask(`${label}-${index}`, index, {
        ...{ queue: "q", runAtMs: this.nowMs, concurrencyKey: key, ...fields },
        uses: uses && { items },
      });
      this.#waiting.set(task.id, task);
      this.pending.add(task, index);
    }
  }

  /** Starts up to `slots` tasks in one round, and returns their labels. */
  start(slots = Infinity): string[] {
    const round = this.pending.startRound(this.nowMs);
    const labels: string[] = [];
    while (labels.length < slots) {
      const task = round.take(() => true);
      if (task === undefined) break;
      const [label = ""] = task.id.split("-");
      labels.push(label);
      this.#waiting.delete(task.id);
      this.running.push(task);
      this.started.push({ label, atMs: this.nowMs, task });
      this.committed.recordStart(task, this.nowMs);
    }
    return labels;
  }

  finish(matches: (task: PendingTask) => boolean = () => true): void {
    for (const task of this.running.filter(matches)) {
      const queue = this.gates.recordEnd(task);
      if (queue !== undefined) this.pending.unblock(queue, task.concurrencyKey ?? "");
    }
    this.running = this.running.filter((task) => !matches(task));
  }

  /** Runs tasks that finish immediately, with a round every millisecond. */
  run(durationMs: number): string[] {
    const labels: string[] = [];
    for (const endMs = this.nowMs + durationMs; this.nowMs < endMs; this.nowMs += 1) {
      labels.push(...this.start());
      this.finish();
    }
    return labels;
  }

  elect(): void {
    const running = this.running.map((assignment) => ({ assignment }));
    this.gates = new QueueGates(this.committed, running as never);
    this.pending = new PendingSet({ gate: this.gates });
    for (const task of this.#waiting.values()) this.pending.add(task, task.sequence);
  }
}

const countOf = (labels: readonly string[], label: string): number =>
  labels.filter((one) => one === label).length;

describe("a key's own settings", () => {
  test("replace perKey in their queue, also for the tasks that already wait", () => {
    const s = new Scheduler();
    const perKey = { concurrency: 2, rate: undefined, ordered: false };
    const limits = { ...NO_LIMITS, perKey };
    s.gates.configure({ name: "q", paused: undefined, limits, configured: undefined }, s.nowMs);
    for (const key of ["acme", "bolt"]) s.add(key, 10, { key });
    expect(s.start().sort()).toEqual(["acme", "acme", "bolt", "bolt"]);

    s.limitKey("acme", "q", { concurrency: 5 });
    expect(s.start()).toEqual(["acme", "acme", "acme"]);

    s.limitKey("acme", "q", { concurrency: 0 });
    s.finish();
    expect(s.start().sort()).toEqual(["acme", "acme", "bolt", "bolt"]);
  });

  test("without a queue, limit the total of all queues", () => {
    const s = new Scheduler();
    s.limitKey("acme", "", { concurrency: 3 });
    s.add("a", 2, { key: "acme", queue: "a" });
    s.add("b", 9, { key: "acme", queue: "b" });
    expect(s.start()).toEqual(["a", "b", "a"]);

    s.finish(({ queue }) => queue === "a");
    expect(s.start()).toEqual(["b", "b"]);
  });

  test("a weight is the number of starts in a turn, whatever their types", () => {
    const s = new Scheduler();
    s.limitKey("acme", "", { weight: 4 });
    for (const type of ["x", "y"])
      for (const key of ["acme", "bolt", "cove"]) s.add(key, 300, { key, type });

    const labels = Array.from({ length: 120 }, () => s.start(5)).flat();
    expect(["acme", "bolt", "cove"].map((key) => countOf(labels, key))).toEqual([400, 100, 100]);
  });

  test("a rate spaces the starts", () => {
    const s = new Scheduler();
    s.limitKey("acme", "q", { rate: perSecond(10) });
    s.add("acme", 50, { key: "acme" });
    expect(s.run(1_000)).toHaveLength(10);
  });

  test("a paused key starts nothing, and its backlog takes no memory", () => {
    const s = new Scheduler();
    s.add("acme", 100, { key: "acme" });
    s.limitKey("acme", "", { paused: true });
    s.add("bolt", 2, { key: "bolt" });

    expect(s.start()).toEqual(["bolt", "bolt"]);
    s.pending.redisReached(1_000, () => undefined);
    s.add("acme", 100, { key: "acme" });
    expect(s.pending.size).toBe(0);
    expect(s.pending.linesToRead(s.nowMs)).toEqual([]);

    s.limitKey("acme", "", { paused: false });
    expect(s.pending.linesToRead(s.nowMs)).toHaveLength(1);
  });

  test("a scan that precedes the tasks of a paused key in Redis does not forget them", () => {
    const s = new Scheduler();
    s.limitKey("acme", "", { paused: true });
    s.add("acme", 1, { key: "acme" });
    s.limitKey("bolt", "", { weight: 2 });
    const scan = (): void => {
      for (const { loader } of s.pending.linesToRead(s.nowMs))
        loader.load(loader.planRead(10, s.nowMs), { flows: [], scanned: [] }, () => false, s.nowMs);
    };
    scan();
    s.add("acme", 1, { key: "acme" });
    scan();
    s.pending.redisReached(1, () => undefined);
    scan();
    s.pending.redisReached(2, () => undefined);
    s.limitKey("acme", "", { paused: false });

    expect(s.pending.linesToRead(s.nowMs)).toHaveLength(1);
  });
});

test("a paused queue keeps its tasks in memory until other queues need it", () => {
  const s = new Scheduler();
  s.pending = new PendingSet({ gate: s.gates, limits: { ...PENDING_LIMITS, maxTasks: 100 } });
  const fillAndPause = (name: string, redisIndex: number): number => {
    s.add(name, 100, { queue: name });
    s.gates.configure({ name, paused: true, limits: undefined, configured: undefined }, s.nowMs);
    s.pending.controlsChanged(name, false);
    s.pending.redisReached(redisIndex, () => undefined);
    return s.pending.size;
  };

  const sizes = ["a", "b", "c"].map((name, position) => fillAndPause(name, 100 * (position + 1)));

  expect(sizes).toEqual([100, 200, 100]);
  expect(s.start()).toEqual([]);
});

describe("a named limit", () => {
  test("counts tasks for its concurrency, across queues and types", () => {
    const s = new Scheduler();
    s.set("llm", { concurrency: 3 });
    s.add("a", 5, { queue: "a", uses: { llm: 900 } });
    s.add("b", 5, { queue: "b", type: "other", uses: { llm: 1 } });
    expect(s.start()).toEqual(["a", "b", "a"]);
  });

  test("never delays a task that does not use it, even of the same type and key", () => {
    const s = new Scheduler();
    s.set("llm", {});
    s.change({ name: "llm", blockMs: 1_000 });
    s.add("limited", 3, { key: "acme", uses: { llm: 1 } });
    s.add("free", 3, { key: "acme" });

    expect(s.run(1_000)).toEqual(["free", "free", "free"]);
    expect(s.run(1)).toEqual(["limited", "limited", "limited"]);
  });

  test("keeps a longer block, unless the block is ended", () => {
    const s = new Scheduler();
    s.set("llm", {});
    s.add("task", 1, { uses: { llm: 1 } });
    for (const blockMs of [5_000, 10]) s.change({ name: "llm", blockMs });
    expect(s.run(100)).toEqual([]);

    s.change({ name: "llm", blockMs: 0 });
    expect(s.start()).toEqual(["task"]);
  });

  test("gives tenants equal turns, in however many queues they wait", () => {
    const s = new Scheduler();
    s.set("llm", { rate: perSecond(1_000) });
    for (const queue of ["a", "b", "c"])
      s.add("import", 500, { key: "i", queue, uses: { llm: 10 } });
    s.run(500);
    s.add("small", 5, { key: "s", queue: "d", uses: { llm: 10 } });

    expect(countOf(s.run(100), "small")).toBe(5);
  });

  test("a tenant's queues share its turns equally", () => {
    const s = new Scheduler();
    s.set("llm", { concurrency: 1 });
    for (const queue of ["a", "b", "c"]) s.add(queue, 9, { key: "acme", queue, uses: { llm: 1 } });
    expect(s.run(6)).toEqual(["a", "b", "c", "a", "b", "c"]);
  });

  test("a tenant's other tasks do not cost it its turns", () => {
    const s = new Scheduler();
    s.set("llm", { rate: perSecond(100) });
    for (const key of ["busy", "calm"]) s.add(key, 100, { key, uses: { llm: 1 } });
    const labels = Array.from({ length: 200 }, () => {
      s.add("free", 1, { key: "busy" });
      return s.run(1);
    }).flat();

    expect([countOf(labels, "busy"), countOf(labels, "calm")]).toEqual([10, 10]);
  });

  test("starts a large request within a period, although small ones keep it full", () => {
    const s = new Scheduler();
    s.set("llm", { rate: perSecond(1_000, 100) });
    for (const queue of ["a", "b"]) s.add("small", 2_000, { queue, uses: { llm: 5 } });
    s.run(2_000);
    s.add("large", 1, { queue: "c", uses: { llm: 1_000 } });

    expect(s.run(1_050)).toContain("large");
    expect(s.run(1_100)).toContain("small");
  });

  test("starts a task that a lowered rate has become too small for, alone", () => {
    const s = new Scheduler();
    s.set("llm", { rate: perSecond(1_000) });
    s.add("large", 2, { uses: { llm: 800 } });
    s.set("llm", { rate: perSecond(400) });

    expect(s.run(2_000)).toEqual(["large"]);
    expect(s.run(1)).toEqual(["large"]);
  });

  test("is not held by a task that waits for another limit", () => {
    const s = new Scheduler();
    for (const name of ["a", "b"]) s.set(name, { concurrency: 1 });
    s.add("long", 1, { uses: { b: 1 } });
    s.start();
    s.add("both", 1, { uses: { a: 1, b: 1 } });
    s.add("one", 3, { uses: { a: 1 } });

    for (let round = 0; round < 3; round += 1) {
      expect(s.start()).toEqual(["one"]);
      s.finish(({ id }) => id.startsWith("one"));
    }
    s.finish();
    expect(s.start()).toEqual(["both"]);
  });

  test("does not starve a task whose two limits are never free together", () => {
    const s = new Scheduler();
    for (const name of ["a", "b"]) {
      s.set(name, { concurrency: 1 });
      s.add(name, 100, { uses: { [name]: 1 } });
    }
    s.start();
    s.add("both", 1, { uses: { a: 1, b: 1 } });

    const labels = ["a", "b", "a", "b", "a", "b"].flatMap((name) => {
      s.finish(({ id }) => id.startsWith(`${name}-`));
      return s.start();
    });
    expect(labels).toContain("both");
  });

  test("a claim ends when its task is paused", () => {
    const s = new Scheduler();
    s.set("llm", { rate: perSecond(1_000) });
    s.add("first", 1, { uses: { llm: 10 } });
    s.add("large", 1, { key: "acme", uses: { llm: 1_000 } });
    s.add("small", 5, { queue: "other", key: "bolt", uses: { llm: 10 } });
    expect(s.run(200)).not.toContain("large");

    s.limitKey("acme", "", { paused: true });
    s.run(200);
    expect(
      countOf(
        s.started.map(({ label }) => label),
        "small",
      ),
    ).toBe(5);
  });

  test("serves the higher priority first", () => {
    const s = new Scheduler();
    s.set("llm", { concurrency: 2 });
    s.add("low", 2, { priority: 2, uses: { llm: 1 } });
    s.add("high", 2, { priority: 8, uses: { llm: 1 } });
    expect(s.start()).toEqual(["high", "high"]);
  });

  test("keeps every period within its count, starts every task and wastes little, across elections", async () => {
    const kind = fc.record({
      amount: fc.oneof(fc.integer({ min: 1, max: 30 }), fc.integer({ min: 1, max: 200 })),
      key: fc.constantFrom("a", "b", "c"),
      queue: fc.constantFrom("x", "y"),
      electionAfterMs: fc.nat(60),
    });
    const property = fc.property(fc.array(kind, { minLength: 1, maxLength: 25 }), (kinds) => {
      const s = new Scheduler();
      s.set("llm", { rate: { count: 200, perMs: 100, burst: 200 } });
      for (const { amount, key, queue } of kinds)
        s.add("t", 1, { key, queue, uses: { llm: amount } });
      for (const { electionAfterMs } of kinds.slice(0, 3)) {
        s.run(electionAfterMs);
        s.elect();
      }
      const amountOf = ({ task }: (typeof s.started)[number]) => task.uses?.items[0]?.amount ?? 0;
      const total = kinds.reduce((sum, { amount }) => sum + amount, 0);
      // Two consecutive periods start more than the count of one.
      s.run(Math.ceil(total / 200) * 200 + 100);

      expect(s.started).toHaveLength(kinds.length);
      for (const { atMs } of s.started) {
        const period = s.started.filter((one) => one.atMs >= atMs && one.atMs < atMs + 100);
        expect(period.reduce((sum, one) => sum + amountOf(one), 0)).toBeLessThanOrEqual(200);
      }
    });
    await fc.assert(property, { seed: 108, numRuns: 100 });
  });
});
