// Tests how an announced Redis outage postpones timeouts.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { WeightedSemaphore } from "../../../src/platform/collections/weighted-semaphore.js";
import { OutageClock } from "../../../src/rpc/transport/outage-clock.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

test.each([
  { name: "that ends early", endsAfterMs: 20_000, expiresAfterMs: 30_000 },
  { name: "that uses up the budget", endsAfterMs: 65_000, expiresAfterMs: 70_000 },
])("a default timeout starts again after an outage $name", ({ endsAfterMs, expiresAfterMs }) => {
  const [clock, fire] = [OutageClock.for(undefined), vi.fn()];
  clock.startTimer(10_000, fire);
  clock.announce(60_000);
  vi.advanceTimersByTime(endsAfterMs);
  clock.announce(0);

  vi.advanceTimersByTime(expiresAfterMs - endsAfterMs - 1);
  expect(fire).not.toHaveBeenCalled();
  vi.advanceTimersByTime(1);
  expect(fire).toHaveBeenCalledOnce();
});

test("a timeout that the application has set ignores an outage", () => {
  const [clock, fire] = [OutageClock.for(10_000), vi.fn()];
  clock.startTimer(10_000, fire);
  clock.announce(60_000);

  vi.advanceTimersByTime(10_000);

  expect(fire).toHaveBeenCalledOnce();
});

test("calls wait for a slot while the outage's backlog drains, and no longer", async () => {
  const [clock, slots] = [new OutageClock(), new WeightedSemaphore(0)];
  clock.announce(60_000);
  const waits = Array.from({ length: 6 }, () => clock.acquire(slots, 3_000));
  await vi.advanceTimersByTimeAsync(30_000);
  clock.announce(0);

  for (let served = 0; served < 5; served += 1) {
    await vi.advanceTimersByTimeAsync(2_000);
    slots.release(1);
  }
  await vi.advanceTimersByTimeAsync(6_000);

  expect((await Promise.all(waits)).filter(Boolean)).toHaveLength(5);
});
