// Tests that a call waiting for a task learns of its finish from the log and leaks nothing.
import { describe, expect, test } from "vitest";
import type { QueueChange } from "../../../../src/contract/worker-protocol.js";
import { TaskFeed } from "../../../../src/node/reads/task-feed.js";
import { runningTask, stateOf } from "../../../support/queue-fixtures.js";

const finishedChange = (id: string, $case: "completed" | "retry"): QueueChange => ({
  kind: "finished",
  running: runningTask(id, 1),
  finish: {
    taskId: id,
    fence: 1,
    startedAtMs: 1,
    finishedAtMs: 2,
    outcome:
      $case === "completed"
        ? { $case, value: "1" }
        : { $case, value: { error: undefined, timedOut: false, runAtMs: 5 } },
  },
});
const applyChanges = (feed: TaskFeed, ...changes: QueueChange[]): void =>
  feed.onApplied({ index: 7, term: 1, changes, changesSettings: false });

describe("a call that waits for a task", () => {
  test("resolves with the index that finished it, and ignores a retried attempt", async () => {
    const feed = new TaskFeed();
    const ended = feed.watch("a", 10_000, new AbortController().signal).finishIndex;

    applyChanges(feed, finishedChange("a", "retry"), finishedChange("b", "completed"));
    expect(await stateOf(ended)).toBe("open");
    applyChanges(feed, finishedChange("a", "completed"));

    expect(await ended).toBe(7);
  });

  test("wakes when dependencies are settled, unless the task has none", async () => {
    const feed = new TaskFeed();
    const dependent = feed.watch("a", 10_000, new AbortController().signal);
    const independent = feed.watch("b", 10_000, new AbortController().signal);
    independent.markIndependent();

    applyChanges(feed, { kind: "settled" });

    expect(await dependent.finishIndex).toBe(7);
    expect(await stateOf(independent.finishIndex)).toBe("open");
    applyChanges(feed, { kind: "cancelled", taskId: "b", running: undefined });
    expect(await independent.finishIndex).toBe(7);
  });

  test("wakes for every task when a snapshot is restored", async () => {
    const feed = new TaskFeed();
    const dependent = feed.watch("a", 10_000, new AbortController().signal);
    const independent = feed.watch("b", 10_000, new AbortController().signal);
    independent.markIndependent();

    feed.onRestored(40);

    expect(await Promise.all([dependent.finishIndex, independent.finishIndex])).toEqual([40, 40]);
  });

  test("times out", async () => {
    expect(
      await new TaskFeed().watch("a", 1, new AbortController().signal).finishIndex,
    ).toBeUndefined();
  });

  test("returns immediately if the caller aborts before or during the wait", async () => {
    const feed = new TaskFeed();
    const abortedBefore = new AbortController();
    abortedBefore.abort();
    const abortedDuring = new AbortController();

    const before = feed.watch("a", 60_000, abortedBefore.signal).finishIndex;
    const after = feed.watch("a", 60_000, abortedDuring.signal).finishIndex;
    abortedDuring.abort();

    expect(await stateOf(before)).toBe("kept");
    expect(await stateOf(after)).toBe("kept");
  });
});
