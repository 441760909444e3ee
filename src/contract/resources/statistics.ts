// The public fields of the task statistics, and the recent rates that are derived from them.
import type {
  GetStatisticsRequest,
  GetStatisticsResponse,
  Quantiles,
  TaskSeries,
} from "../../gen/mesh/v1/statistics.js";
import { Codec, count, type JsonOf, list, number, requirePresent, table } from "./fields.js";

/** Maximum steps in a response from the history. */
export const MAX_POINTS = 360;
export const MAX_BREAKDOWN_POINTS = 12;
const RECENT_MINUTES = 5;

type Steps = Pick<GetStatisticsResponse, "stepMs" | "currentMs">;

const points = list(
  number.nullable().via((point: number) => (Number.isNaN(point) ? undefined : point)),
)
  .describe("One value per step, oldest first; null if there is no data.")
  .example([null, 3, 5]);

const QUANTILES = table<Quantiles>()({ p50: points, p95: points, p99: points }).via(
  (quantiles: Quantiles | undefined) => quantiles ?? { p50: [], p95: [], p99: [] },
);

const SERIES = table<TaskSeries & { steps: Steps }, "name" | "steps">()({
  pending: points,
  running: points,
  scheduled: points,
  dead: points,
  oldestWaitingMs: points,
  submitted: points,
  completed: points,
  failed: points,
  died: points,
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
  currentMs: count
    .describe("If the last step is in progress: how much of it has elapsed.")
    .optional(),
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

export interface RecentRates {
  readonly submittedPerSecond: number;
  readonly completedPerSecond: number;
  /** Failed attempts, including those that are retried. */
  readonly failedPerSecond: number;
  readonly diedPerSecond: number;
  /** The peak of pending tasks in each sampled minute, oldest first. */
  readonly pendingByMinute: readonly number[];
}

/** Requests the last five minutes of every queue, for `recentRatesOf`. */
export function recentRatesRequest(nowMs: number): GetStatisticsRequest {
  const fromMs = nowMs - RECENT_MINUTES * 60_000;
  const range = { fromMs, toMs: nowMs, points: RECENT_MINUTES, breakdown: true };
  return { windowMs: nowMs - fromMs, queue: "", type: "", range };
}

/** Average rates by queue, over the steps that have data. Queues without tasks or activity are absent. */
export function recentRatesOf({
  queues,
  stepMs,
  currentMs = stepMs,
}: GetStatisticsResponse): Map<string, RecentRates> {
  const rateOf = (counts: readonly number[]): number => {
    const known = counts.filter(Number.isFinite);
    const seconds = ((known.length - 1) * stepMs + currentMs) / 1_000;
    return known.reduce((sum, one) => sum + one, 0) / Math.max(1, seconds);
  };
  return new Map(
    queues.map(({ name, submitted, completed, failed, died, pending }) => [
      name,
      {
        submittedPerSecond: rateOf(submitted),
        completedPerSecond: rateOf(completed),
        failedPerSecond: rateOf(failed),
        diedPerSecond: rateOf(died),
        pendingByMinute: pending.filter(Number.isFinite),
      },
    ]),
  );
}
