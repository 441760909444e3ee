// Tests how a provider's Retry-After header is read.
import { expect, onTestFinished, test, vi } from "vitest";
import { delayMsOf } from "../../../../src/contract/input/retry-after.js";

test.each([
  [250, 250],
  [0, 0],
  [" 120 ", 120_000],
  ["0.5", 500],
  ["0", 1],
  ["9999999", 86_400_000],
  ["Sun, 10 Jan 2027 12:01:00 GMT", 60_000],
  ["Sunday, 10-Jan-27 12:01:00 GMT", 60_000],
  ["Sun Jan 10 12:01:00 2027", 60_000],
  ["Sat, 09 Jan 2027 12:00:00 GMT", 1],
  ["soon", 1_000],
  ["-5", 1_000],
  [null, 1_000],
])("%j is %d ms", (delay, ms) => {
  vi.setSystemTime("2027-01-10T12:00:00Z");
  onTestFinished(() => void vi.useRealTimers());

  expect(delayMsOf(delay)).toBe(ms);
});
