import * as fc from "fast-check";
import { expect, test } from "vitest";
import { TickClock } from "../../../src/raft/timeout-slack.js";

const TICK_MS = 50;
/** Tolerance for floating-point error. */
const ROUNDING_MS = 0.001;

test("a late timer yields the missed ticks and carries over the remainder", () => {
  const clock = new TickClock(TICK_MS, 0);
  const ticks = [50, 100, 175, 250, 1_000].map((nowMs) => clock.takeElapsedTicks(nowMs));
  expect(ticks).toEqual([1, 1, 1, 2, 15]);
});

test("a slightly early timer still yields a tick", () => {
  const clock = new TickClock(TICK_MS, 0);
  expect(clock.takeElapsedTicks(49)).toBe(1);
  expect(clock.takeElapsedTicks(100)).toBe(1);
});

test("never falls behind by a tick, however the timer fires", async () => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 1, max: 500 }), { minLength: 1 }), (waits) => {
      const clock = new TickClock(TICK_MS, 0);
      let nowMs = 0;
      let ticks = 0;
      for (const waitMs of waits) {
        nowMs += waitMs;
        ticks += clock.takeElapsedTicks(nowMs);
        expect(ticks * TICK_MS).toBeGreaterThan(nowMs - TICK_MS - ROUNDING_MS);
      }
    }),
  );
});
