import { describe, expect, onTestFinished, test, vi } from "vitest";
import { openLoop } from "../../../bench/measuring/loops.js";
import { barChart } from "../../../bench/measuring/bar-chart.js";
import { cpuMsOf } from "../../../bench/measuring/cpu-time.js";
import { Results } from "../../../bench/measuring/results.js";
import {
  percentile,
  quarterMedian,
  ratiosOf,
  ratioSpreadOf,
  type Row,
  spreadOf,
} from "../../../bench/measuring/statistics.js";

describe("CPU time from /proc/PID/stat", () => {
  test("is the sum of user and system time, in milliseconds", () => {
    const stat = "42 (node) S 1 42 42 0 -1 4194560 900 0 0 0 150 25 7 8 20 0 11 0 4000 1 2 3";

    expect(cpuMsOf(stat)).toBe(1_750);
    expect(cpuMsOf(stat, "exited children")).toBe(150);
  });

  test("is parsed after a name with spaces and parentheses", () => {
    const stat = "42 (a (b) c) d) S 1 42 42 0 -1 4194560 900 0 0 0 3 4 7 8 20 0 11 0 4000 1 2 3";

    expect(cpuMsOf(stat)).toBe(70);
  });

  test("rejects malformed text", () => {
    expect(() => cpuMsOf("")).toThrow("invalid /proc/PID/stat");
  });
});

describe("statistics", () => {
  test("the median is the middle value, or the mean of the middle two", () => {
    expect(spreadOf([30, 10, 20])).toEqual({ median: 20, min: 10, max: 30 });
    expect(spreadOf([10, 40, 20, 30])).toEqual({ median: 25, min: 10, max: 40 });
    expect(spreadOf([])).toEqual({ median: NaN, min: NaN, max: NaN });
  });

  test("a percentile uses the nearest rank", () => {
    const hundred = Array.from({ length: 100 }, (_, at) => 100 - at);

    expect([0, 0.5, 0.99, 0.999, 1].map((quantile) => percentile(hundred, quantile))).toEqual([
      1, 50, 99, 100, 100,
    ]);
    expect(percentile([], 0.5)).toBeNaN();
  });

  test("each quarter of a run has its own median", () => {
    const values = [3, 1, 2, 10, 90, 10, 30, 30, 30, 20, 0, 20];
    expect([0, 1, 2, 3].map((nth) => quarterMedian(values, nth))).toEqual([2, 10, 30, 20]);
  });

  test("the reported ratio is that of the medians, with the range of the rounds", () => {
    expect(ratioSpreadOf([10, 20, 90], [20, 40, 10])).toEqual({ median: 1, min: 0.5, max: 9 });
    expect(ratioSpreadOf([1], [0]).median).toBeNaN();
  });

  test("ratios are computed for each round in which both systems were measured", () => {
    expect(ratiosOf([10, 30, 50], [20, 10])).toEqual([0.5, 3]);
  });
});

describe("an open loop", () => {
  test("starts every call on schedule, even while earlier calls are in flight", async () => {
    const dueTimesMs: number[] = [];
    const { promise: released, resolve: release } = Promise.withResolvers<void>();

    const latenciesMs = await openLoop(1_000, 5, async (dueMs) => {
      dueTimesMs.push(dueMs);
      if (dueTimesMs.length === 5) release();
      await released;
    });

    expect(dueTimesMs.map((dueMs) => Math.round(dueMs - (dueTimesMs[0] ?? 0)))).toEqual([
      0, 1, 2, 3, 4,
    ]);
    expect(latenciesMs).toHaveLength(5);
  });
});

test("rows of the same workload are grouped, whichever system adds them", () => {
  const results = new Results("title", ["ours", "theirs"]);
  results.add("ours", "first", "leader", 1);
  results.add("ours", "second", "leader", 2);
  results.add("theirs", "first", "worker", 3);

  expect(results.rows.map(({ workload, metric }) => [workload, metric])).toEqual([
    ["first", "leader"],
    ["first", "worker"],
    ["second", "leader"],
  ]);
});

test("the table shows the ratio of the first system to each of the others", () => {
  const results = new Results("title", ["ours", "theirs", "others"]);
  results.add("ours", "work", "rate", 20);
  results.add("theirs", "work", "rate", 10);
  results.add("others", "work", "rate", 40);
  const write = vi.spyOn(process.stdout, "write").mockReturnValue(true);
  onTestFinished(() => write.mockRestore());

  results.print();

  const printed = write.mock.calls.map(([text]) => String(text));
  expect(printed.find((line) => line.includes("ours"))).toMatch(/ratio to theirs +ratio to others/);
  expect(printed.find((line) => line.includes("  rate"))).toMatch(/2\.00 +0\.50/);
});

describe("a chart", () => {
  const row = (metric: string, ours: readonly number[], theirs: readonly number[]): Row => ({
    workload: "a & b",
    metric,
    samples: new Map([
      ["ours", ours],
      ["theirs", theirs],
    ]),
  });
  const widthsOf = (svg: string) =>
    [...svg.matchAll(/class="s\d" x="\d+" y="\d+" width="([\d.]+)" height="13"/g)].map(
      ([, width]) => Number(width),
    );

  test("scales bars to their medians, with a separate scale per metric", () => {
    const svg = barChart("title", ["ours", "theirs"], [row("x", [50], [100]), row("y", [4], [1])]);

    const [x1 = 0, x2 = 0, y1 = 0, y2 = 0] = widthsOf(svg);
    expect([x2 / x1, y1 / y2, x2 / y1]).toEqual([2, 4, 1]);
  });

  test("is well-formed with special characters and with missing or zero values", () => {
    const svg = barChart("<title>", ["ours", "theirs"], [row("p < 1", [0], []), row("z", [], [])]);

    expect(svg).toContain("a &amp; b");
    expect(svg).toContain("p &lt; 1");
    expect(svg).not.toMatch(/NaN|Infinity|undefined/);
  });
});
