// How tasks fared over the last hour, as `GET /statistics` tells it (docs/reference/http-api.md).
import type { SeriesJson, StatisticsJson } from "../../../contract/resources/statistics.js";
import type { Moment } from "../../state/history.js";
import { type ResponseOptions, useResponse } from "../../state/responses.js";

/** One value for each step, the oldest first; null where nothing is known. */
export type Values = readonly (number | null)[];

/** What charts are of: all tasks, those of a queue, or those of a type. */
export type Scope =
  | { readonly kind: "all" }
  | { readonly kind: "queue"; readonly name: string }
  | { readonly kind: "type"; readonly name: string };

const RECENT: ResponseOptions = { pauseMs: 2_000 };
const HOUR: ResponseOptions = { ...RECENT, coversPast: true };

export interface ScopeHistory {
  /** Null where nothing was counted under this name within the hour. */
  readonly series: SeriesJson | null;
  readonly fromMs: number;
  readonly stepMs: number;
  /** Steps up to the moment, including the one in progress if that is now. */
  readonly steps: number;
  /** The end of the last step, or the time of the response if that step is in progress. */
  readonly toMs: number;
}

/** The steps before the moment; undefined until it is known, with why it is not. */
export function useHistory(
  scope: Scope,
  moment: Moment,
  step: "1s" | "10s",
): { readonly history: ScopeHistory | undefined; readonly problem: string | null } {
  // `all` is in each answer. Naming any one queue leaves out all others.
  const query = scope.kind === "all" ? { queue: "default" } : { [scope.kind]: scope.name };
  const path = `statistics?current=true&step=${step}&${new URLSearchParams(query).toString()}`;
  const { data, problem } = useResponse<StatisticsJson>(path, HOUR);
  if (data === undefined) return { history: undefined, problem };
  const { fromMs, stepMs, currentMs = stepMs, all, queues, types } = data;
  const named = scope.kind === "queue" ? queues : types;
  const series = scope.kind === "all" ? all : (named[scope.name] ?? null);
  const steps = moment.isPast
    ? Math.min(all.running.length, Math.max(0, Math.floor((moment.nowMs - fromMs) / stepMs)))
    : all.running.length;
  const toMs = fromMs + (steps - 1) * stepMs + (moment.isPast ? stepMs : currentMs);
  return { history: { series, fromMs, stepMs, steps, toMs }, problem };
}

/** The last half minute of each queue and type, at the moment that is looked at. */
export function useRecent(): Pick<StatisticsJson, "queues" | "types"> {
  const { data } = useResponse<StatisticsJson>("statistics?window=30s&current=true", RECENT);
  return data ?? { queues: {}, types: {} };
}

/** The newest value that is known. */
export function newest(values: Values | undefined): number | null {
  return values?.findLast((value) => value !== null) ?? null;
}
