import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type * as Timers from "../../../../src/platform/timers/repeat.js";

let timers: typeof Timers;

beforeEach(async () => {
  vi.resetModules();
  timers = await import("../../../../src/platform/timers/repeat.js");
  timers.shareWakeUps();
  vi.useFakeTimers();
});
afterEach(() => {
  vi.restoreAllMocks();
  vi.useRealTimers();
});

test("jobs share one timer, which stops with the last job", () => {
  const [tick, keepalive] = [vi.fn(), vi.fn()];
  const [stopTicks, stopKeepalives] = [timers.repeat(tick, 50), timers.repeat(keepalive, 250)];
  expect(vi.getTimerCount()).toBe(1);
  vi.advanceTimersByTime(1_000);
  stopTicks();
  vi.advanceTimersByTime(1_000);
  stopKeepalives();
  expect(tick).toHaveBeenCalledTimes(20);
  expect(keepalive).toHaveBeenCalledTimes(8);
  expect(vi.getTimerCount()).toBe(0);
});

test("an interval that does not fit the shared timer is kept exactly", () => {
  const run = vi.fn();
  timers.repeat(run, 20);
  vi.advanceTimersByTime(100);
  expect(run).toHaveBeenCalledTimes(5);
});

test("after a stall, an overdue job runs at the first wake-up, and only once", () => {
  const run = vi.fn();
  timers.repeat(run, 250);
  const afterStallMs = performance.now() + 1_000;
  vi.spyOn(performance, "now").mockReturnValue(afterStallMs);
  vi.advanceTimersByTime(100);
  expect(run).toHaveBeenCalledOnce();
});

test("jobs with the same interval run together, whenever they were added", () => {
  const times: number[][] = [[], []];
  timers.repeat(() => times[0]?.push(performance.now()), 250);
  vi.advanceTimersByTime(100);
  timers.repeat(() => times[1]?.push(performance.now()), 250);
  vi.advanceTimersByTime(900);
  expect(times[0]).toHaveLength(4);
  expect(times[1]).toEqual(times[0]);
});
