// Tests when reads of different sizes get their turn.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { QueueError } from "../../../../src/contract/errors.js";
import { ReadPacer } from "../../../../src/queue/redis/read-pacer.js";

const MB = 1_000_000;

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/** Requests all reads at the same time. Returns when each started, or the code of its rejection. */
async function startTimes(sizes: number[], readMs: number): Promise<(number | string)[]> {
  const pacer = new ReadPacer();
  const requestedMs = Date.now();
  const read = async () => {
    const waitedMs = Date.now() - requestedMs;
    await new Promise((resolve) => setTimeout(resolve, readMs));
    return waitedMs;
  };
  const outcomes = sizes.map((bytes) =>
    pacer.run(bytes, read).catch((error: unknown) => (error as QueueError).code),
  );
  await vi.runAllTimersAsync();
  return Promise.all(outcomes);
}

test("a small read overtakes the large ones, which keep their order and rate", async () => {
  expect(await startTimes([20 * MB, 20 * MB, MB, 1_000], 10)).toEqual([0, 200, 400, 0]);
});

test("reads that fit in the window run concurrently", async () => {
  expect(await startTimes([5 * MB, 5 * MB, 5 * MB, 5 * MB], 100)).toEqual([0, 0, 0, 200]);
});

test("a machine that reads slowly serves fewer reads", async () => {
  const sizes = [20 * MB, 20 * MB, 20 * MB];

  expect(await startTimes(sizes, 200)).toEqual([0, 400, "overloaded"]);
  expect(await startTimes(sizes, 5_000)).toEqual([0, "overloaded", "overloaded"]);
});

test("a read of any size is served, and only large ones are rejected behind it", async () => {
  expect(await startTimes([10_000 * MB, MB, 1_000], 10)).toEqual([0, "overloaded", 0]);
});

test("a read that fails gives up its turn", async () => {
  const pacer = new ReadPacer();
  await expect(pacer.run(20 * MB, () => Promise.reject(new Error("lost")))).rejects.toThrow("lost");

  const next = pacer.run(20 * MB, () => Promise.resolve("read"));
  await vi.advanceTimersByTimeAsync(200);

  expect(await next).toBe("read");
});
