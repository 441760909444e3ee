// Tests that a process detects its own event loop stalls before any other callback runs.
import { setImmediate as nextTurn } from "node:timers/promises";
import { afterEach, describe, expect, test } from "vitest";
import { StallWatch } from "../../../../src/worker/agent/stall-watch.js";
import { waitFor } from "../../../support/wait-for.js";

const THRESHOLD_MS = 2_000;
const watches: StallWatch[] = [];
afterEach(() => {
  for (const watch of watches.splice(0)) watch.stop();
});

function setUp() {
  const clock = { ms: 0 };
  const counted: number[] = [];
  const watch = new StallWatch({
    monotonicMs: () => clock.ms,
    thresholdMs: THRESHOLD_MS,
    onThresholdExceeded: (stallMs) => counted.push(stallMs),
  });
  watches.push(watch);
  const notifications: string[] = [];
  watch.onStall(500, (stallMs) => notifications.push(`doubt ${stallMs}`));
  watch.onStall(THRESHOLD_MS, (stallMs) => notifications.push(`give up ${stallMs}`));
  watch.start();
  return { watch, clock, counted, notifications };
}

describe("StallWatch", () => {
  test("notifies listeners in order of their thresholds, and counts long stalls", () => {
    const { watch, clock, counted, notifications } = setUp();

    for (const elapsedMs of [100, 501, 2_001, 500, 3_000]) {
      clock.ms += elapsedMs;
      watch.check();
    }

    expect(notifications).toEqual([
      "doubt 501",
      "doubt 2001",
      "give up 2001",
      "doubt 3000",
      "give up 3000",
    ]);
    expect(counted).toEqual([2_001, 3_000]);
    expect(watch.counts()).toEqual({ stalls: 2, longestStallMs: 3_000 });
  });

  test("reports a stall only once", () => {
    const { watch, clock, notifications } = setUp();

    clock.ms += 600;
    watch.check();
    watch.check();

    expect(notifications).toEqual(["doubt 600"]);
  });

  test("detects nothing after it is stopped", () => {
    const { watch, clock, notifications } = setUp();

    watch.stop();
    clock.ms += 10_000;
    watch.check();

    expect(notifications).toEqual([]);
  });

  test("detects a stall automatically in the next event loop turn", async () => {
    const order: string[] = [];
    const watch = new StallWatch({
      monotonicMs: () => performance.now(),
      thresholdMs: 400,
      onThresholdExceeded: () => order.push("stall"),
    });
    watches.push(watch);
    await nextTurn();
    watch.start();

    const untilMs = performance.now() + 500;
    while (performance.now() < untilMs);
    order.push("blocked");
    await nextTurn();
    order.push("next turn");

    await waitFor("the stall is detected", () => order.includes("stall"));
    expect(order).toEqual(["blocked", "stall", "next turn"]);
    expect(watch.counts().longestStallMs).toBeGreaterThanOrEqual(500);
  });
});
