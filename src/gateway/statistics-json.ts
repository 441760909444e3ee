// The last hour of tasks as HTTP shows it: null where nothing is known, counts by the second.
import type { GetStatisticsResponse, Quantiles, TaskSeries } from "../gen/mesh/v1/statistics.js";
import { present } from "../rpc/calls/answers.js";

type Points = readonly (number | null)[];

/** The answer of `GET /statistics`. */
export function statisticsView(statistics: GetStatisticsResponse): Record<string, unknown> {
  const { stepMs, fromMs, currentMs, all, queues, types } = statistics;
  const viewOf = (series: TaskSeries): Record<string, unknown> =>
    seriesView(series, stepMs, currentMs);
  const byName = (named: readonly TaskSeries[]): Record<string, unknown> =>
    Object.fromEntries(named.map((series) => [series.name, viewOf(series)]));
  return {
    stepMs,
    fromMs,
    currentMs,
    all: viewOf(present(all)),
    queues: byName(queues),
    types: byName(types),
  };
}

function seriesView(
  series: TaskSeries,
  stepMs: number,
  lastStepMs = stepMs,
): Record<string, unknown> {
  // A rate over less than a second would be mostly noise.
  const secondsOf = (isLast: boolean): number =>
    Math.max(1, (isLast ? lastStepMs : stepMs) / 1_000);
  const perSecond = (counts: readonly number[]): Points =>
    points(counts, (count, at) => round(count / secondsOf(at === counts.length - 1), 3));
  return {
    pending: points(series.pending),
    running: points(series.running),
    scheduled: points(series.scheduled),
    dead: points(series.dead),
    oldestWaitingMs: points(series.oldestWaitingMs),
    submittedPerSecond: perSecond(series.submitted),
    completedPerSecond: perSecond(series.completed),
    failedPerSecond: perSecond(series.failed),
    waitingMs: quantilesView(series.waitingMs),
    runningMs: quantilesView(series.runningMs),
  };
}

function quantilesView(quantiles: Quantiles | undefined): Record<keyof Quantiles, Points> {
  const { p50 = [], p95 = [], p99 = [] } = quantiles ?? {};
  return { p50: points(p50), p95: points(p95), p99: points(p99) };
}

function points(
  values: readonly number[],
  shown: (value: number, at: number) => number = (value) => value,
): Points {
  return values.map((value, at) => (Number.isNaN(value) ? null : shown(value, at)));
}

function round(value: number, digits: number): number {
  return Number(value.toFixed(digits));
}
