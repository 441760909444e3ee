import { expect, test } from "vitest";
import { bucketsOf } from "../../../src/dashboard/views/queues/buckets.js";

const fiveMinutes = (countAt: (second: number) => number | null) =>
  Array.from({ length: 300 }, (_, second) => countAt(second));

test("a steady low rate is a flat line, also at both ends", () => {
  const { size, ends, lines } = bucketsOf(
    [fiveMinutes((at) => Number(at % 10 === 0))],
    3_000,
    1_000,
  );

  expect(size).toBe(10);
  expect([...ends.slice(0, 2), ...ends.slice(-2)]).toEqual([10, 17, 297, 300]);
  expect(new Set(lines[0])).toEqual(new Set([1]));
});

test("a single spike keeps its resolution", () => {
  expect(bucketsOf([fiveMinutes((at) => (at === 70 ? 9 : 0))], 0, 1_000).size).toBe(1);
});

test("a gap in the data stays a gap", () => {
  const { lines } = bucketsOf(
    [fiveMinutes((at) => (at < 10 ? null : Number(at % 5 === 0)))],
    0,
    1_000,
  );

  expect(lines[0]?.slice(0, 3)).toEqual([null, null, 1]);
});
