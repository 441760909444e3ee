// Tests the last hour's task statistics, which a node computes from applied entries.
import { describe, expect, test } from "vitest";
import type { Finish } from "../../../../src/gen/mesh/v1/command.js";
import { AttemptOutcome } from "../../../../src/gen/mesh/v1/task.js";
import type { QueueChange } from "../../../../src/contract/worker-protocol.js";
import { MAX_COUNTED_QUEUES, OTHER } from "../../../../src/queue/statistics/tally-table.js";
import { STEP_MS } from "../../../../src/queue/statistics/task-series.js";
import { MAX_QUEUES, TaskStatistics } from "../../../../src/queue/statistics/task-statistics.js";
import { NOW_MS, runningTask, taskDefinition } from "../../../support/queue-fixtures.js";

const ALL = { windowMs: 0, queue: "", type: "" };

const submitted = (queue = "default", type = "process"): QueueChange => ({
  kind: "submitted",
  task: taskDefinition("a", { queue, type }),
  scheduled: false,
});

function running(waitedMs: number) {
  const task = runningTask("a", 7);
  const assignment = { ...task.assignment, runAtMs: task.assignedAtMs - waitedMs };
  return { ...task, assignment };
}

function finished(ranMs: number, outcome: Finish["outcome"]): QueueChange {
  const finish = { taskId: "a", fence: 7, startedAtMs: NOW_MS, finishedAtMs: NOW_MS + ranMs };
  return { kind: "finished", running: running(0), finish: { ...finish, outcome } };
}

const completed = (ranMs: number) => finished(ranMs, { $case: "completed", value: "1" });

function createStatistics(): TaskStatistics {
  const statistics = new TaskStatistics(() => undefined);
  statistics.recordApplied([], NOW_MS);
  return statistics;
}

/** Sums the counts recorded while the node was the leader, over all queues and types. */
function leaderCounts(statistics: TaskStatistics): Record<string, number> {
  const sums: Record<string, number> = {};
  for (const { tally } of statistics.leaderTotals()) {
    for (const [outcome, count] of Object.entries(tally.counts)) {
      sums[outcome] = (sums[outcome] ?? 0) + count;
    }
  }
  return sums;
}

describe("task statistics", () => {
  test("report each step's counts once the step has ended", () => {
    const statistics = createStatistics();
    statistics.recordApplied([submitted(), submitted("mail", "send")], NOW_MS + 1);
    statistics.recordApplied([completed(5)], NOW_MS + STEP_MS);

    const during = statistics.read(ALL);
    statistics.recordApplied([], NOW_MS + 3 * STEP_MS);
    const after = statistics.read(ALL);

    expect(during.all?.submitted.at(-1)).toBe(2);
    expect(after.all?.submitted.slice(-3)).toEqual([2, 0, 0]);
    expect(after.all?.completed.slice(-3)).toEqual([0, 1, 0]);
    expect(after.fromMs + after.stepMs * (after.all?.submitted.length ?? 0)).toBe(
      NOW_MS + 3 * STEP_MS,
    );
    const submittedOf = (all: readonly { name: string; submitted: number[] }[]) =>
      all.map(({ name, submitted }) => [name, submitted.at(-3)]);
    expect(submittedOf(after.queues)).toEqual([
      ["default", 1],
      ["mail", 1],
    ]);
    expect(submittedOf(after.types)).toEqual([
      ["process", 1],
      ["send", 1],
    ]);
  });

  test("are unknown for time before the node followed the log or skipped by a snapshot", () => {
    const statistics = createStatistics();
    statistics.recordApplied([submitted()], NOW_MS + STEP_MS);
    statistics.skipTo(NOW_MS + 3 * STEP_MS);
    statistics.recordApplied([submitted("late")], NOW_MS + 4 * STEP_MS);
    statistics.recordApplied([], NOW_MS + 5 * STEP_MS);

    const { all, queues } = statistics.read(ALL);

    expect(all?.submitted.slice(-6)).toEqual([NaN, 0, NaN, NaN, 0, 1]);
    expect(queues.at(-1)?.submitted.slice(-6)).toEqual([NaN, NaN, NaN, NaN, 0, 1]);
  });

  test("report wait and run times to within 5%", () => {
    const statistics = createStatistics();
    const changes = Array.from({ length: 100 }, (_, at): QueueChange[] => [
      { kind: "assigned", running: running(at < 95 ? 20 : 3_000) },
      completed(at < 50 ? 1 : 700),
    ]);
    statistics.recordApplied(changes.flat(), NOW_MS + 1);
    statistics.recordApplied([], NOW_MS + STEP_MS);

    const { all } = statistics.read(ALL);
    const error = (actual: number | undefined, expected: number) =>
      Math.abs((actual ?? 0) / expected - 1);

    expect(error(all?.waitingMs?.p50.at(-1), 20)).toBeLessThan(0.05);
    expect(error(all?.waitingMs?.p95.at(-1), 20)).toBeLessThan(0.05);
    expect(error(all?.waitingMs?.p99.at(-1), 3_000)).toBeLessThan(0.05);
    expect(all?.runningMs?.p50.at(-1)).toBe(1);
    expect(error(all?.runningMs?.p95.at(-1), 700)).toBeLessThan(0.05);
  });

  test("keep one hour and discard older data", () => {
    const statistics = createStatistics();
    statistics.recordApplied([submitted("old")], NOW_MS + 1);
    statistics.recordApplied([submitted("new")], NOW_MS + 3_600_000);
    statistics.recordApplied([], NOW_MS + 3_600_000 + STEP_MS);

    const { all, queues } = statistics.read(ALL);

    expect(all?.submitted).toHaveLength(360);
    expect(all?.submitted.reduce((sum, count) => sum + count, 0)).toBe(1);
    expect(queues.map(({ name }) => name)).toEqual(["new"]);
  });

  test("report sampled depths, and NaN for steps without a sample", () => {
    const statistics = createStatistics();
    const depth = { pending: 4, running: 1, scheduled: 0, dead: 2, oldestWaitingMs: 30 };
    const depths = {
      all: depth,
      queues: new Map([["mail", depth]]),
      runningByType: new Map([["process", 1]]),
    };
    statistics.sample(depths, NOW_MS + STEP_MS / 2);
    statistics.recordApplied([], NOW_MS + 2 * STEP_MS);

    const { all, queues } = statistics.read({ ...ALL, queue: "mail" });

    expect(all?.pending.slice(-2)).toEqual([4, NaN]);
    expect(queues.map(({ name, dead }) => [name, dead.at(-2)])).toEqual([["mail", 2]]);
  });

  test("cover the requested window", () => {
    const statistics = createStatistics();
    statistics.recordApplied([submitted()], NOW_MS + 9 * STEP_MS);

    const { all, fromMs } = statistics.read({ ...ALL, windowMs: 3 * STEP_MS });

    expect(all?.submitted).toHaveLength(3);
    expect(fromMs).toBe(NOW_MS + 6 * STEP_MS);
  });

  test("track a limited number of queues, and evict one that is idle for an hour", () => {
    const statistics = createStatistics();
    const names = Array.from({ length: MAX_COUNTED_QUEUES + 3 }, (_, at) => `q${at}`);
    statistics.recordApplied(
      names.map((name) => submitted(name)),
      NOW_MS + 1,
      true,
    );

    const timed = [...statistics.leaderTimes()].map(({ tally }) => tally.counts.submitted);
    const labels = [...statistics.leaderTotals()].map(({ queue }) => queue);
    statistics.recordApplied([], NOW_MS + STEP_MS);
    const { queues } = statistics.read(ALL);
    statistics.recordApplied([submitted("later")], NOW_MS + 3_700_000, true);

    expect(labels).toEqual([...names.slice(0, MAX_COUNTED_QUEUES), OTHER]);
    expect(queues.at(-1)).toMatchObject({ name: OTHER });
    expect(queues.at(-1)?.submitted.at(-1)).toBe(names.length - MAX_QUEUES);
    expect(timed).toEqual([...Array<number>(200).fill(1), names.length - 200]);
    expect([...statistics.leaderTotals()].map(({ queue }) => queue)).toEqual(["later"]);
  });
});

describe("a node's totals", () => {
  test("count only while it leads, so that all nodes' totals can be summed", () => {
    const statistics = createStatistics();
    statistics.recordApplied([submitted()], NOW_MS);
    const error = { name: "Error", message: "no", stack: "" };
    const loss = { taskId: "a", fence: 7, cause: "", runAtMs: 0 };
    const released = (reason: AttemptOutcome.LOST | AttemptOutcome.LAPSED): QueueChange => ({
      kind: "released",
      running: running(0),
      release: { ...loss, reason },
    });
    statistics.recordApplied(
      [
        submitted(),
        { kind: "assigned", running: running(0) },
        completed(1),
        finished(1, { $case: "retry", value: { error, timedOut: false, runAtMs: NOW_MS } }),
        finished(1, { $case: "dead", value: { error, timedOut: false } }),
        released(AttemptOutcome.LOST),
        released(AttemptOutcome.LAPSED),
        { kind: "overdue", taskId: "a", running: undefined },
      ],
      NOW_MS,
      true,
    );
    statistics.recordApplied([submitted()], NOW_MS);

    expect(leaderCounts(statistics)).toEqual({
      ...{ submitted: 1, started: 1, completed: 1, failed: 2 },
      ...{ retried: 1, dead: 2, lost: 1, lapsed: 1 },
    });
  });
});

test("the step in progress can be read without counting anything twice", () => {
  const statistics = createStatistics();
  statistics.recordApplied([submitted()], NOW_MS);
  const depths = { all: { oldestWaitingMs: 40 }, queues: new Map(), runningByType: new Map() };

  const { all } = statistics.readCurrent(ALL, depths, NOW_MS);
  statistics.recordApplied([submitted()], NOW_MS);
  statistics.recordApplied([], NOW_MS + STEP_MS);

  expect([all?.submitted.at(-1), all?.oldestWaitingMs.at(-1)]).toEqual([1, 40]);
  expect(statistics.read(ALL).all?.submitted.at(-1)).toBe(2);
});

test("fine steps show a backlog that drains within one coarse step", () => {
  const statistics = createStatistics();
  for (const [second, pending] of [0, 640, 300, 6].entries()) {
    const atMs = NOW_MS + second * 1_000;
    statistics.recordApplied([submitted()], atMs);
    statistics.sample(
      { all: { pending }, queues: new Map(), runningByType: new Map() },
      atMs + 500,
    );
  }

  const fine = statistics.readCurrent(
    { ...ALL, windowMs: 4_000, fine: true },
    undefined,
    NOW_MS + 3_700,
  );
  statistics.recordApplied([], NOW_MS + STEP_MS);

  expect(fine).toMatchObject({ stepMs: 1_000, fromMs: NOW_MS, currentMs: 700 });
  expect(fine.all).toMatchObject({ pending: [0, 640, 300, 6], submitted: [1, 1, 1, 1] });
  expect(statistics.read(ALL).all?.submitted.at(-1)).toBe(4);
});
