// GET /statistics: time series of the last hour, or of any range of the history.
import { z } from "zod";
import {
  MAX_BREAKDOWN_POINTS,
  MAX_POINTS,
  STATISTICS,
} from "../../contract/resources/statistics.js";
import type { GetStatisticsRequest } from "../../gen/mesh/v1/statistics.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { invalidField } from "../http/problem.js";
import { validated } from "../http/validated.js";
import { name, parseDurationParam, plainText, wholeNumber } from "../schemas/query-schema.js";
import { pastTime } from "../schemas/task-query.js";
import type { Section } from "./endpoint.js";

const HOUR_MS = 3_600_000;

const flag = z.enum(["true", "false"]);
const query = z.strictObject({
  queue: name.describe("Filter by queue.").optional(),
  type: plainText(SUBMISSION_LIMITS.typeLength).describe("Filter by type.").optional(),
  window: z
    .string()
    .describe("Time range, such as `10m`. The default and maximum is `1h`.")
    .optional(),
  current: flag.describe("End with the step that is in progress.").optional(),
  step: z
    .enum(["10s", "1s"])
    .describe("Step length. The default is `10s`; `1s` covers only the last 6 minutes.")
    .optional(),
  from: pastTime
    .describe("Read the 30 days of history from this time. `8h` means eight hours ago.")
    .optional(),
  to: pastTime.describe("With `from`: the end of the range. The default is now.").optional(),
  points: wholeNumber(1, MAX_POINTS)
    .describe("With `from`: the approximate maximum number of steps. `1` returns totals.")
    .optional(),
  breakdown: flag
    .describe(
      `With \`from\`: return every queue and type, in up to ${MAX_BREAKDOWN_POINTS} points.`,
    )
    .optional(),
});

export const statisticsEndpoints = {
  getStatistics: {
    summary: "Read task statistics over time",
    query,
    errors: ["redis_unavailable"],
    response: ({ statistics }) => statistics,
    handle: async ({ rpc, request }) => {
      const call = requestFrom(validated(query, request.query));
      return STATISTICS.value(await rpc(call));
    },
  },
} satisfies Section["endpoints"];

/** @throws HttpProblem 422 */
function requestFrom(params: z.output<typeof query>): GetStatisticsRequest {
  const {
    window = "1h",
    queue = "",
    type = "",
    current,
    step,
    from,
    to,
    points = 0,
    breakdown,
  } = params;
  const [excluded, message] =
    from === undefined
      ? [["to", "points", "breakdown"], "requires from"]
      : [["window", "current", "step"], "cannot be combined with from"];
  const field = excluded.find((one) => one in params);
  if (field !== undefined) throw invalidField(field, message);
  if (from !== undefined && from >= (to ?? Date.now()))
    throw invalidField("from", `must be earlier than ${to === undefined ? "now" : "to"}`);
  return {
    windowMs: parseDurationParam("window", window, HOUR_MS),
    queue,
    type,
    current: current === undefined ? undefined : current === "true",
    fine: step === "1s" || undefined,
    range:
      from === undefined
        ? undefined
        : { fromMs: from, toMs: to ?? 0, points, breakdown: breakdown === "true" },
  };
}
