// Fetches the task statistics from `GET /statistics` (docs/reference/http-api.md).
import type { SeriesJson, StatisticsJson } from "../../../contract/resources/statistics.js";
import type { Snapshot } from "../../state/history.js";
import { type ResponseOptions, useResponse } from "../../state/responses.js";

/** One value per step, oldest first. Null if unknown. */
export type Values = readonly (number | null)[];

/** The subject of the charts: all tasks, a queue or a type. */
export type Scope =
  | { readonly kind: "all" }
  | { readonly kind: "queue"; readonly name: string }
  | { readonly kind: "type"; readonly name: string };

const RECENT_OPTIONS: ResponseOptions = { minIntervalMs: 2_000 };
const HOUR_OPTIONS: ResponseOptions = { ...RECENT_OPTIONS, coversPast: true };
export const HISTORY_OPTIONS: ResponseOptions = { minIntervalMs: 10_000, coversPast: true };

/** How far back a node's own statistics reach, by step. Unlike the history, they have no delay. */
const LIVE_SPANS_MS = { "10s": 3_600_000, "1s": 360_000 };

export interface TimeRange {
  /** As in the URL: times, or durations before now. */
  readonly query: { readonly from: string; readonly to?: string };
  readonly fromMs: number;
  /** Infinity if the range follows the present. */
  readonly toMs: number;
}

/** The steps of a response that are within a range. */
export interface ScopeHistory {
  readonly series: SeriesJson;
  readonly stepMs: number;
  /** The index in `series` of the first step to show. */
  readonly first: number;
  /** The start of each step to show, followed by the end of the last, which may be in progress. */
  readonly edgesMs: readonly number[];
  /** The start of the first step that has data. */
  readonly knownFromMs: number;
}

/** The finest statistics that cover the range. Undefined until loaded, and null if there are none. */
export function useHistory(
  scope: Scope,
  range: TimeRange,
  { nowMs, isPast }: Snapshot,
): { readonly history: ScopeHistory | null | undefined; readonly problem: string | null } {
  // Every response includes `all`. Naming one queue omits the others.
  const subject = scope.kind === "all" ? { queue: "default" } : { [scope.kind]: scope.name };
  const pathOf = (query: object): string =>
    `statistics?${new URLSearchParams({ ...subject, ...query }).toString()}`;
  const shown = isPast ? { ...range, toMs: Math.min(range.toMs, nowMs) } : range;
  const { data, problem } = useResponse<StatisticsJson>(pathOf(range.query), HISTORY_OPTIONS);
  let history = problem === null ? data && stepsWithin(data, scope, shown) : null;
  for (const [step, spanMs] of Object.entries(LIVE_SPANS_MS)) {
    const startMs = Math.max(range.fromMs, history?.knownFromMs ?? shown.toMs);
    const isCovered = history !== undefined && startMs >= nowMs - spanMs;
    const live = useResponse<StatisticsJson>(
      isCovered ? pathOf({ current: true, step }) : null,
      HOUR_OPTIONS,
    ).data;
    const finer = live && stepsWithin(live, scope, shown);
    // A node that has restarted knows less than the history.
    if (finer && finer.knownFromMs <= startMs + (history?.stepMs ?? 0)) history = finer;
  }
  return { history, problem };
}

function stepsWithin(data: StatisticsJson, scope: Scope, range: TimeRange): ScopeHistory | null {
  const { fromMs, stepMs, currentMs = stepMs, all } = data;
  const series =
    scope.kind === "all"
      ? all
      : Object.entries(data[`${scope.kind}s`]).find(([name]) => name === scope.name)?.[1];
  if (series === undefined) return null;
  const steps = series.running.length;
  const start = Math.max(0, Math.floor((range.fromMs - fromMs) / stepMs));
  const end = Math.min(steps, Math.ceil((range.toMs - fromMs) / stepMs));
  const known = series.running.findIndex(
    (value, at) => at >= start && at < end && (value ?? series.submittedPerSecond[at]) !== null,
  );
  if (known < 0) return null;
  // Skipping the steps before the data lets the first seconds of a mesh fill the charts.
  const first = range.query.to === undefined ? Math.max(start, known - 1) : start;
  const edgesMs = Array.from(
    { length: end - first + 1 },
    (_, at) => fromMs + Math.min((first + at) * stepMs, (steps - 1) * stepMs + currentMs),
  );
  return { series, stepMs, first, edgesMs, knownFromMs: fromMs + known * stepMs };
}

/** The last 30 s of each queue and type, at the displayed time. */
export function useRecentStatistics(): Pick<StatisticsJson, "queues" | "types"> {
  const { data } = useResponse<StatisticsJson>(
    "statistics?window=30s&current=true",
    RECENT_OPTIONS,
  );
  // A node combines the queues and types beyond its first 50 as `other`. The history has each, with a delay.
  const { data: stored } = useResponse<StatisticsJson>(
    (data?.queues["other"] ?? data?.types["other"]) ? "statistics?from=30s&breakdown=true" : null,
    { minIntervalMs: 10_000 },
  );
  return {
    queues: { ...stored?.queues, ...data?.queues },
    types: { ...stored?.types, ...data?.types },
  };
}

/** The latest non-null value. */
export function latestValue(values: Values | undefined): number | null {
  return values?.findLast((value) => value !== null) ?? null;
}
