import { describe, expect, test } from "vitest";
import { lineChart } from "../../../bench/measuring/line-chart.js";
import { Results } from "../../../bench/measuring/results.js";
import { curveOf } from "../../../bench/overload/cases.js";
import { generate, type Outcome, outcomeOfResponse } from "../../../bench/overload/pacing.mjs";
import { latencyOf } from "../../../bench/overload/probes.js";

describe("the load generator", () => {
  test("skips calls beyond its limit and does not wait forever for responses", async () => {
    const pace = { durationMs: 10, inFlight: 3, callsPerSecond: 1_000 };

    const tally = await generate(() => new Promise<Outcome>(() => undefined), pace, 0);

    expect(tally).toEqual({ accepted: 0, late: 0, errors: {}, skipped: 7, unanswered: 3 });
  });

  test("does not reuse a slot before its retry delay has passed", async () => {
    const error = Object.assign(new Error("full"), { code: "overloaded", retryAfterMs: 60_000 });

    const { errors } = await generate(() => Promise.reject(error), {
      durationMs: 200,
      inFlight: 2,
    });

    expect(errors).toEqual({ overloaded: 2 });
  });

  test("counts every task of a rejected batch and reads Retry-After", () => {
    const response = { status: 503, retryAfter: "2", body: '{"code":"overloaded"}' };

    expect(outcomeOfResponse(response, 100)).toEqual({
      accepted: 0,
      errors: { overloaded: 100 },
      retryAfterMs: 2_000,
    });
  });

  test("counts the items of a partly accepted batch", () => {
    const results = [{ task: { error: null } }, { error: { code: "outcome_unknown" } }];
    const response = { status: 200, retryAfter: undefined, body: JSON.stringify({ results }) };

    expect(outcomeOfResponse(response, 2)).toMatchObject({
      accepted: 1,
      errors: { outcome_unknown: 1 },
    });
  });
});

test("a probe that fails immediately counts as a timeout", async () => {
  expect(await latencyOf(() => Promise.reject(new Error("rejected")))).toBe(10_000);
});

test("the curve has a point for each offered load, including a collapse to zero", () => {
  const results = new Results("title", ["ours", "unmeasured"]);
  results.add("ours", "peak", "completed/s", 100);
  results.add("ours", "low", "offered/s", 50);
  results.add("ours", "low", "completed/s", 49);
  results.add("ours", "high", "offered/s", 1_000);
  results.add("ours", "high", "completed/s", 0);

  const lines = curveOf(results);

  expect(lines).toEqual([
    {
      name: "ours",
      points: [
        { x: 50, y: 49 },
        { x: 1_000, y: 0 },
      ],
    },
  ]);
  const svg = lineChart({ title: "title", x: "x", y: "y" }, lines);
  expect(svg.match(/<circle/g)).toHaveLength(2);
  expect(svg).not.toMatch(/NaN|Infinity|undefined/);
});
