// Tests that the rate limit is never exceeded in any window, and that the full rate is reachable.
import * as fc from "fast-check";
import { describe, expect, test } from "vitest";
import type { RateLimit } from "../../../../src/gen/mesh/v1/queue.js";
import {
  afterStart,
  nextStartMs,
  type RateState,
  afterLimitChange,
  UNUSED_RATE,
} from "../../../../src/queue/state/gcra.js";
import { NOW_MS } from "../../../support/queue-fixtures.js";

/** Returns the start times of a queue that always has a backlog and is polled at `pollTimesMs`. */
function startsOf(limit: RateLimit, pollTimesMs: readonly number[], from = UNUSED_RATE): number[] {
  const starts: number[] = [];
  let state: RateState = from;
  for (const nowMs of pollTimesMs) {
    while (nextStartMs(limit, state) <= nowMs) {
      starts.push(nowMs);
      state = afterStart(limit, state, nowMs);
    }
  }
  return starts;
}

const milliseconds = (from: number, to: number): number[] =>
  Array.from({ length: to - from }, (_, at) => from + at);

const limits = fc.record({
  count: fc.integer({ min: 1, max: 100 }),
  perMs: fc.integer({ min: 20, max: 2_000 }),
  burst: fc.integer({ min: 1, max: 30 }),
});

describe("a rate limit", () => {
  test.each([
    ["10 per second, with a burst of 1", { count: 10, perMs: 1_000, burst: 1 }, 10],
    ["3 per 100 ms, which is a fractional interval", { count: 3, perMs: 100, burst: 1 }, 30],
    [
      "2,000 per second, finer than the clock's resolution",
      { count: 2_000, perMs: 1_000, burst: 200 },
      2_199,
    ],
    ["1 per hour", { count: 1, perMs: 3_600_000, burst: 1 }, 1],
    ["5 per second, with a burst of 5", { count: 5, perMs: 1_000, burst: 5 }, 9],
  ])("allows the expected starts in its first second: %s", (_label, limit, expected) => {
    const starts = startsOf(limit, milliseconds(NOW_MS, NOW_MS + 1_000));

    expect(Math.abs(starts.length - expected)).toBeLessThanOrEqual(1);
  });

  test("spaces starts evenly, to the millisecond, without drift", () => {
    const limit = { count: 3, perMs: 100, burst: 1 };

    const starts = startsOf(limit, milliseconds(NOW_MS, NOW_MS + 30_000));

    expect(starts.map((at, n) => at - NOW_MS - Math.ceil((n * 100) / 3))).toEqual(
      starts.map(() => 0),
    );
  });

  test("holds in every window for any polling times, allowing for the burst", async () => {
    const waits = fc.array(fc.integer({ min: 0, max: 100 }), { maxLength: 40 });
    await fc.assert(
      fc.property(limits, waits, (limit, steps) => {
        let nowMs = NOW_MS;
        const starts = startsOf(
          limit,
          steps.map((step) => (nowMs += step)),
        );
        const exceedsLimit = (from: number, to: number): boolean => {
          const windowMs = (starts[to] ?? 0) - (starts[from] ?? 0);
          return to - from + 1 >= limit.burst + ((windowMs + 1) * limit.count) / limit.perMs;
        };
        const violations = starts.filter((_, to) =>
          starts.some((__, from) => from <= to && to - from < 100 && exceedsLimit(from, to)),
        );
        expect(violations).toEqual([]);
      }),
    );
  });

  test("reaches its full rate if polled as soon as each start is allowed", async () => {
    await fc.assert(
      fc.property(limits, (limit) => {
        let state: RateState = UNUSED_RATE;
        let nowMs = NOW_MS;
        for (let start = 0; start < 500; start += 1) {
          nowMs = Math.max(nowMs, nextStartMs(limit, state));
          state = afterStart(limit, state, nowMs);
        }
        const dueMs = ((500 - limit.burst) * limit.perMs) / limit.count;
        expect(nowMs - NOW_MS).toBeLessThanOrEqual(Math.max(0, Math.ceil(dueMs)));
      }),
    );
  });

  test("that is changed counts past starts, but drops the wait imposed by the old limit", () => {
    const slow = { count: 1, perMs: 3_600_000, burst: 1 };
    const fast = { count: 10, perMs: 1_000, burst: 1 };
    const used = afterStart(slow, UNUSED_RATE, NOW_MS);

    const next = nextStartMs(fast, afterLimitChange(fast, used, NOW_MS + 5));

    expect(next).toBe(NOW_MS + 105);
  });
});

describe("a fixed window", () => {
  const limit = { count: 3, perMs: 100, burst: 3, fixedWindow: true };

  test("admits its whole count at once, and the next task when the window closes", () => {
    const starts = startsOf(limit, milliseconds(NOW_MS, NOW_MS + 250));

    expect(starts.map((atMs) => atMs - NOW_MS)).toEqual([0, 0, 0, 100, 100, 100, 200, 200, 200]);
  });

  test("opens with its first start, and later starts do not extend it", () => {
    const state = [30, 90, 129].reduce(
      (before, offsetMs) => afterStart(limit, before, NOW_MS + offsetMs),
      UNUSED_RATE,
    );

    expect(nextStartMs(limit, state)).toBe(NOW_MS + 130);
  });
});
