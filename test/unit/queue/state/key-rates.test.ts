// Tests that per-key rate state is replicated and bounded.
import { expect, test } from "vitest";
import { KeyRates, MAX_RATE_LIMITED_KEYS } from "../../../../src/queue/state/key-rates.js";
import { NOW_MS } from "../../../support/queue-fixtures.js";

const RATE = { count: 1, perMs: 500, burst: 1 };

test("a restored table continues exactly like the original", () => {
  const [original, restored] = [new KeyRates(), new KeyRates()];
  for (let n = 0; n < 2_500; n += 1) original.recordStart("q", `k${n}`, RATE, NOW_MS);
  restored.restore(original.toSnapshot());
  expect(restored.nextStartMs("q", "k2499", RATE)).toBe(NOW_MS + 500);

  for (const afterMs of [900, 1_100]) {
    for (const rates of [original, restored]) rates.recordStart("q", "k0", RATE, NOW_MS + afterMs);
    expect(restored.toSnapshot()).toEqual(original.toSnapshot());
  }
  expect(restored.size).toBe(1);
});

test("a full table delays new keys until old ones have refilled", () => {
  const rates = new KeyRates();
  for (let n = 0; n < MAX_RATE_LIMITED_KEYS; n += 1) rates.recordStart("q", `k${n}`, RATE, NOW_MS);

  expect(rates.nextStartMs("q", "new", RATE)).toBe(NOW_MS + 1_000);
  expect(rates.nextStartMs("other", "new", RATE)).toBe(0);
  rates.sweep(NOW_MS + 1_000);
  expect(rates.nextStartMs("q", "new", RATE)).toBe(0);
});

test("raising or removing the rate shortens the wait", () => {
  const rates = new KeyRates();
  const faster = { ...RATE, perMs: 10 };
  rates.recordStart("q", "k", RATE, NOW_MS);

  rates.changeRate("q", faster, NOW_MS);
  expect(rates.nextStartMs("q", "k", faster)).toBe(NOW_MS + 10);
  rates.changeRate("q", undefined, NOW_MS);
  expect(rates.size).toBe(0);
});
