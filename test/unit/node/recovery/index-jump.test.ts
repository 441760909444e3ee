import { expect, test } from "vitest";
import { recoveredIndex } from "../../../../src/node/recovery/recovered-state.js";

const DAY_MS = 86_400_000;
const LAST = { index: 120, atMs: Date.UTC(2026, 0, 1) };

const indexAfter = (elapsedMs: number, knownIndex = 0): number =>
  recoveredIndex(LAST, { nowMs: LAST.atMs + elapsedMs, knownIndex });

test("a later restore starts above what an earlier one can have written, even without Redis", () => {
  const first = indexAfter(DAY_MS, 50_000_000);

  expect(first).toBeGreaterThan(LAST.index + DAY_MS * 10);
  expect(indexAfter(DAY_MS + 1_000)).toBeGreaterThanOrEqual(first + 10_000);
  expect(indexAfter(400 * DAY_MS + 1_000)).toBeGreaterThanOrEqual(indexAfter(400 * DAY_MS) + 1_000);
});

test("the index still jumps if the clock is behind, and exceeds a known index", () => {
  expect(indexAfter(-DAY_MS)).toBeGreaterThan(100_000_000);
  expect(indexAfter(-DAY_MS, 5e9)).toBeGreaterThan(5e9);
});

test("a ten-year-old backup fits, and an index beyond the range is rejected", () => {
  expect(indexAfter(3_650 * DAY_MS)).toBeLessThan(2 ** 39);
  expect(() => indexAfter(0, 5e11)).toThrow("above the limit");
  expect(() => indexAfter(20_000 * DAY_MS)).toThrow("this machine's clock");
});
