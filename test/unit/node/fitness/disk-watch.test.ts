// Tests that a slow disk is distinguished from a busy event loop.
import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { DiskWatch } from "../../../../src/node/fitness/disk-watch.js";
import { timeSync } from "../../../../src/raft/index.js";

test.each([
  ["a slow disk after a stall of the event loop", { durationMs: 400, idleMs: 380 }, 250, 380],
  ["a slow disk under full load", { durationMs: 420, idleMs: 0 }, 10, 400],
  ["a busy event loop", { durationMs: 400, idleMs: 1 }, 250, 1],
])("the sync time of %s", (_, sync, loopDelayMs, expectedMs) => {
  const disk = new DiskWatch("missing");

  for (let count = 0; count < 3; count++) {
    expect(disk.facts(0, loopDelayMs).syncMs).toBe(0);
    disk.recordSync(sync);
    disk.check(true);
  }

  expect(disk.facts(0, loopDelayMs).syncMs).toBe(expectedMs);
});

test("only the time that a sync leaves the event loop waiting counts as idle", async () => {
  const block = () =>
    Promise.resolve(Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50));

  const blocked = await timeSync({ sync: block } as never);
  const waiting = await timeSync({ sync: () => sleep(200) } as never);

  expect([blocked.idleMs, waiting.idleMs > 0]).toEqual([0, true]);
});
