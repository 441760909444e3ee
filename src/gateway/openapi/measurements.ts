// The calls that tell what was measured.
import { z } from "zod";
import { statisticsQuery } from "../query-schema.js";
import { address, aNode, count } from "../../contract/resources/schemas.js";
import type { DescribedCalls } from "./described-call.js";

const points = z
  .array(z.number().nullable())
  .describe("One value per step, oldest first; null if there is no data.")
  .meta({ examples: [[null, 3, 5]] });

const quantiles = z.object({ p50: points, p95: points, p99: points });

const series = z.object({
  pending: points,
  running: points,
  scheduled: points,
  dead: points,
  oldestWaitingMs: points,
  submittedPerSecond: points,
  completedPerSecond: points,
  failedPerSecond: points,
  waitingMs: quantiles,
  runningMs: quantiles,
});

export const measurementCalls: DescribedCalls = {
  title: "Measurements",
  description: "Statistics for charts and metrics for Prometheus.",
  calls: {
    "GET /statistics": {
      id: "getStatistics",
      summary: "Read task statistics for the last hour",
      query: statisticsQuery,
      answer: z.object({
        stepMs: count.meta({ examples: [10_000] }),
        fromMs: count.describe("When the first step began, in milliseconds since the epoch."),
        currentMs: count
          .describe("With `current`: how much of the last step has elapsed.")
          .optional(),
        all: series,
        queues: z.record(z.string(), series).meta({ examples: [{}] }),
        types: z.record(z.string(), series).meta({ examples: [{}] }),
      }),
    },
    "GET /metrics": {
      id: "getMetrics",
      summary: "Read the metrics of this gateway",
      description: "Prometheus text format. Each node serves its own metrics on a separate port.",
      local: true,
      text: { mediaType: "text/plain" },
    },
    "GET /metrics/targets": {
      id: "listMetricsTargets",
      summary: "List the nodes' scrape targets",
      description: "For `http_sd_configs` of Prometheus.",
      local: true,
      errors: ["not_ready"],
      answer: z.array(
        z.object({ targets: z.array(address), labels: z.object({ instance: aNode }) }),
      ),
    },
  },
};
