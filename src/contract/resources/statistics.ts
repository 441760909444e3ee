// The public fields of the task statistics for the last hour.
import type { GetStatisticsResponse, Quantiles, TaskSeries } from "../../gen/mesh/v1/statistics.js";
import { Codec, count, type JsonOf, list, number, requirePresent, table } from "./fields.js";

type Steps = Pick<GetStatisticsResponse, "stepMs" | "currentMs">;

const points = list(
  number.nullable().via((point: number) => (Number.isNaN(point) ? undefined : point)),
)
  .describe("One value per step, oldest first; null if there is no data.")
  .example([null, 3, 5]);

const QUANTILES = table<Quantiles>()({ p50: points, p95: points, p99: points }).via(
  (quantiles: Quantiles | undefined) => quantiles ?? { p50: [], p95: [], p99: [] },
);

const SERIES = table<
  TaskSeries & { steps: Steps },
  "name" | "steps" | "submitted" | "completed" | "failed"
>()({
  pending: points,
  running: points,
  scheduled: points,
  dead: points,
  oldestWaitingMs: points,
  submittedPerSecond: points.from(({ submitted, steps }) => perSecond(submitted, steps)),
  completedPerSecond: points.from(({ completed, steps }) => perSecond(completed, steps)),
  failedPerSecond: points.from(({ failed, steps }) => perSecond(failed, steps)),
  waitingMs: QUANTILES,
  runningMs: QUANTILES,
});

const SERIES_BY_NAME = new Codec(
  { kind: "map", of: SERIES.shape },
  {},
  ([all, steps]: [TaskSeries[], Steps]) =>
    Object.fromEntries(all.map((series) => [series.name, SERIES.value({ ...series, steps })])),
);

export const STATISTICS = table<GetStatisticsResponse>()({
  stepMs: count.example(10_000),
  fromMs: count.describe("When the first step began, in milliseconds since the epoch."),
  currentMs: count.describe("With `current`: how much of the last step has elapsed.").optional(),
  all: SERIES.from((response) => ({ ...requirePresent(response.all), steps: response })),
  queues: SERIES_BY_NAME.from((response) => [response.queues, response]),
  types: SERIES_BY_NAME.from((response) => [response.types, response]),
});

export type StatisticsJson = JsonOf<typeof STATISTICS>;
export type SeriesJson = JsonOf<typeof SERIES>;

function perSecond(counts: readonly number[], { stepMs, currentMs = stepMs }: Steps): number[] {
  return counts.map((taskCount, at) => {
    // A rate over less than a second would be mostly noise.
    const seconds = Math.max(1, (at === counts.length - 1 ? currentMs : stepMs) / 1_000);
    return Number((taskCount / seconds).toFixed(3));
  });
}
