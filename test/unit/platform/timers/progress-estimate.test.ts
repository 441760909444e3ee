// Tests the estimate of the time that a job has left.
import { expect, test } from "vitest";
import { ProgressEstimate } from "../../../../src/platform/timers/progress-estimate.js";

test("there is no estimate until the job has advanced for a while", () => {
  const estimate = new ProgressEstimate();

  expect(estimate.update(0.2, 0)).toBeUndefined();
  expect(estimate.update(0.21, 10)).toBeUndefined();
  expect(estimate.update(0.3, 1_000)).toBeCloseTo(7_000);
  expect(estimate.update(1, 1_001)).toBe(0);
});

test("the estimate follows the recent rate", () => {
  const estimate = new ProgressEstimate();
  estimate.update(0, 0);
  for (let second = 1; second < 20; second += 1)
    estimate.update(0.5 + second / 100, second * 1_000);

  expect(estimate.update(0.7, 20_000)).toBeCloseTo(30_000);
});

test("a stalled job has no estimate", () => {
  const estimate = new ProgressEstimate();
  estimate.update(0, 0);
  for (let second = 1; second < 20; second += 1) estimate.update(0.5, second * 1_000);

  expect(estimate.update(0.5, 20_000)).toBeUndefined();
});

test("a job that starts over gets a new estimate", () => {
  const estimate = new ProgressEstimate();
  estimate.update(0, 0);
  estimate.update(0.9, 1_000);

  expect(estimate.update(0, 2_000)).toBeUndefined();
  expect(estimate.update(0.1, 3_000)).toBeCloseTo(9_000);
});
