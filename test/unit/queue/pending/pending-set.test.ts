// Tests the leader's in-memory head of the backlog. No task may be duplicated, or lost between memory and
// Redis.
import { describe, expect, test } from "vitest";
import { PendingSet } from "../../../../src/queue/pending/pending-set.js";
import { NOW_MS, pendingTask } from "../../../support/queue-fixtures.js";

const acceptAny = (): boolean => true;

function drain(pending: PendingSet): string[] {
  const ids: string[] = [];
  const round = pending.startRound(NOW_MS);
  for (let task = round.take(acceptAny); task !== undefined; task = round.take(acceptAny)) {
    ids.push(task.id);
  }
  return ids;
}

describe("pending tasks", () => {
  test("run by priority and then in submission order, across queues", () => {
    const pending = new PendingSet();
    pending.add(pendingTask("low", 1, { priority: 0 }), 1);
    pending.add(pendingTask("second", 2, { queue: "b" }), 2);
    pending.add(pendingTask("third", 3, { queue: "a" }), 3);
    pending.add(pendingTask("high", 4, { priority: 9 }), 4);
    pending.add(pendingTask("first", 1, { queue: "c" }), 4);

    expect(drain(pending)).toEqual(["high", "first", "second", "third", "low"]);
  });

  test("a task that no worker can run does not block others in its queue", () => {
    const pending = new PendingSet();
    pending.add(pendingTask("gpu", 1, { requires: ["gpu"] }), 1);
    pending.add(pendingTask("plain", 2), 2);

    expect(pending.startRound(NOW_MS).take(({ requires }) => requires.length === 0)?.id).toBe(
      "plain",
    );
  });

  test("labels and types that are equal only when joined stay distinct", () => {
    const pending = new PendingSet();
    pending.add(pendingTask("two labels", 1, { requires: ["x", "y"] }), 1);
    pending.add(pendingTask("one odd label", 2, { requires: ["x\ny"] }), 2);
    pending.add(pendingTask("odd type", 3, { type: "process\nx\ny" }), 3);
    const checked: string[] = [];

    pending.startRound(NOW_MS).take(({ type, requires }) => {
      checked.push(JSON.stringify([type, ...requires]));
      return false;
    });

    expect(checked).toEqual(['["process","x","y"]', '["process","x\\ny"]', '["process\\nx\\ny"]']);
  });

  test("a task that is added again at another position is returned only once", () => {
    const pending = new PendingSet();
    pending.add(pendingTask("a", 1), 1);
    pending.add(pendingTask("a", 5), 5);

    expect(drain(pending)).toEqual(["a"]);
  });

  test("empty queues leave no state behind, however many there were", () => {
    const pending = new PendingSet();
    for (let index = 1; index <= 5_000; index += 1) {
      pending.add(pendingTask(`t${index}`, index, { queue: `q${index}` }), index);
      pending.remove(`t${index}`);
    }

    expect(pending.lineCount).toBe(0);
  });
});

describe("memory", () => {
  test.each([
    ["one key", () => ({ concurrencyKey: "k" })],
    ["a key for each task", (n: number) => ({ concurrencyKey: `k${n}` })],
    ["one key after another", (n: number) => ({ concurrencyKey: `k${n >> 8}` })],
    ["one type after another", (n: number) => ({ type: `t${n >> 9}` })],
    ["a label for each task", (n: number) => ({ requires: [`host-${n}`] })],
  ])("is bounded with %s", (_name, fields) => {
    const limits = { maxTasks: 500, minLineCapacity: 8, lowWater: 10, maxLines: 50 };
    const pending = new PendingSet({ limits, isServed: () => false });
    let peak = 0;
    for (let index = 1; index <= 20_000; index += 1) {
      pending.add(pendingTask(`t${index}`, index, fields(index)), index);
      peak = Math.max(peak, pending.size);
      if (index % 100 !== 0) continue;
      pending.redisReached(index, () => undefined);
      pending.dropUnserved();
    }

    expect(peak).toBeLessThanOrEqual(3 * limits.maxTasks);
    expect(pending.lineCount).toBeLessThanOrEqual(limits.maxLines);
  });
});
