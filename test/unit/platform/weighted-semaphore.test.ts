import { describe, expect, test } from "vitest";
import { WeightedSemaphore } from "../../../src/platform/collections/weighted-semaphore.js";

const LONG_TIMEOUT_MS = 60_000;

describe("a weighted semaphore", () => {
  test("admits in FIFO order up to its capacity", async () => {
    const semaphore = new WeightedSemaphore(10);
    const admitted: string[] = [];
    const acquire = (name: string, weight: number) =>
      semaphore.acquire(weight, LONG_TIMEOUT_MS).then(() => admitted.push(name));
    await acquire("a", 6);
    const rest = [acquire("b", 5), acquire("c", 1), acquire("d", 10)];
    await Promise.resolve();
    expect(admitted).toEqual(["a"]);
    semaphore.release(6);
    await Promise.all(rest.slice(0, 2));
    expect(admitted).toEqual(["a", "b", "c"]);
    semaphore.release(5);
    semaphore.release(1);
    await Promise.all(rest);
    expect(admitted).toEqual(["a", "b", "c", "d"]);
  });

  test("admits the next waiter when an earlier one times out", async () => {
    const semaphore = new WeightedSemaphore(10);
    await semaphore.acquire(6, LONG_TIMEOUT_MS);
    const heavy = semaphore.acquire(5, 1);
    const light = semaphore.acquire(4, LONG_TIMEOUT_MS);
    expect(await heavy).toBe(false);
    expect(await light).toBe(true);
    semaphore.release(6);
    semaphore.release(4);
    expect(await semaphore.acquire(10, LONG_TIMEOUT_MS)).toBe(true);
  });
});
