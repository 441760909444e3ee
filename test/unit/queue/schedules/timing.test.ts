import { expect, test } from "vitest";
import { firstOccurrence, occurrenceAfter } from "../../../../src/queue/schedules/timing.js";

const interval = { cron: "", timezone: "UTC", everyMs: 1_000, originMs: 10_250 };

test.each([
  [0, 10_250],
  [10_249, 10_250],
  [10_250, 11_250],
  [99_000, 99_250],
])("the interval after %d fires at %d", (afterMs, expected) => {
  expect(occurrenceAfter(interval, afterMs)).toBe(expected);
});

test("the start and the end are inclusive", () => {
  const timing = { cron: "* * * * *", timezone: "UTC", startAtMs: 120_000, endAtMs: 180_000 };

  expect([0, 120_000, 180_000].map((afterMs) => occurrenceAfter(timing, afterMs))).toEqual([
    120_000,
    180_000,
    undefined,
  ]);
});

test("a new interval fires for its origin only if that has just passed", () => {
  expect(firstOccurrence(interval, 10_300)).toBe(10_250);
  expect(firstOccurrence(interval, 11_300)).toBe(12_250);
  expect(firstOccurrence({ ...interval, everyMs: 3_600_000 }, 80_000)).toBe(3_610_250);
});
