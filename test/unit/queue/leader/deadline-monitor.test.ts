import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { DeadlineMonitor } from "../../../../src/queue/leader/redis-pipeline/deadline-monitor.js";

const HOUR_MS = 3_600_000;

beforeEach(() => {
  vi.useFakeTimers({ now: 0 });
});
afterEach(() => vi.useRealTimers());

test("a clock jump past a deadline is detected within a minute", async () => {
  const overdue: string[] = [];
  const deadlines = new DeadlineMonitor({
    now: () => Date.now(),
    readStoredDeadlines: (nowMs) => {
      const isOverdue = nowMs >= HOUR_MS && overdue.length === 0;
      return Promise.resolve({
        overdue: isOverdue ? ["a"] : [],
        nextMs: overdue.length === 0 ? HOUR_MS : undefined,
      });
    },
    runningTasks: () => [],
    propose: (taskIds) => {
      overdue.push(...taskIds);
      return Promise.resolve(1);
    },
  });
  deadlines.redisReached(1);
  await vi.advanceTimersByTimeAsync(1_000);
  expect(overdue).toEqual([]);

  vi.setSystemTime(2 * HOUR_MS);
  await vi.advanceTimersByTimeAsync(60_000);

  expect(overdue).toEqual(["a"]);
  deadlines.stop();
});
