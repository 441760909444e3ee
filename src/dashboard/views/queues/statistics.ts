// Fetches the task statistics of the last hour from `GET /statistics` (docs/reference/http-api.md).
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

export interface ScopeHistory {
  /** Null if there is no data for this name within the hour. */
  readonly series: SeriesJson | null;
  readonly fromMs: number;
  readonly stepMs: number;
  /** The number of steps up to the displayed time. In the live view, it includes the step in progress. */
  readonly steps: number;
  /** The end of the last step, or the time of the response if that step is in progress. */
  readonly toMs: number;
}

/** The history up to the displayed time. Undefined until loaded, with `problem` set on failure. */
export function useHistory(
  scope: Scope,
  snapshot: Snapshot,
  step: "1s" | "10s",
): { readonly history: ScopeHistory | undefined; readonly problem: string | null } {
  // Every response includes `all`. Naming one queue omits the others.
  const query = scope.kind === "all" ? { queue: "default" } : { [scope.kind]: scope.name };
  const path = `statistics?current=true&step=${step}&${new URLSearchParams(query).toString()}`;
  const { data, problem } = useResponse<StatisticsJson>(path, HOUR_OPTIONS);
  if (data === undefined) return { history: undefined, problem };
  const { fromMs, stepMs, currentMs = stepMs, all, queues, types } = data;
  const seriesByName = scope.kind === "queue" ? queues : types;
  const series = scope.kind === "all" ? all : (seriesByName[scope.name] ?? null);
  const steps = snapshot.isPast
    ? Math.min(all.running.length, Math.max(0, Math.floor((snapshot.nowMs - fromMs) / stepMs)))
    : all.running.length;
  const toMs = fromMs + (steps - 1) * stepMs + (snapshot.isPast ? stepMs : currentMs);
  return { history: { series, fromMs, stepMs, steps, toMs }, problem };
}

/** The last 30 s of each queue and type, at the displayed time. */
export function useRecentStatistics(): Pick<StatisticsJson, "queues" | "types"> {
  const { data } = useResponse<StatisticsJson>(
    "statistics?window=30s&current=true",
    RECENT_OPTIONS,
  );
  return data ?? { queues: {}, types: {} };
}

/** The latest non-null value. */
export function latestValue(values: Values | undefined): number | null {
  return values?.findLast((value) => value !== null) ?? null;
}
