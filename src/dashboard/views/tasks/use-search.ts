// The tasks that a filter finds, for a view: asked of the gateway, and kept for stepping back in time.
import { useEffect, useMemo } from "preact/hooks";
import { keepAnswer, useAnswer } from "../../state/answers.js";
import { call } from "../../state/calls.js";
import { newestFrame } from "../../state/store.js";
import type { Task, TaskFilter } from "../../state/task.js";
import { NOTHING_YET, type Order, type Page, type SearchState, TaskSearch } from "./task-search.js";

/** Of each look at the list. */
const KEPT_ROWS = 50;

export interface Search {
  /** Tells one search from another. */
  readonly key: string;
  readonly search: TaskSearch;
  /** Now, or at the moment in the past that is looked at. */
  readonly found: SearchState;
}

export function useSearch(filter: TaskFilter, order: Order, isPast: boolean): Search {
  const key = pathOf({ ...filter, order });
  const search = useMemo(() => {
    const ask = ({ limit, ...from }: { limit: number }, signal: AbortSignal): Promise<Page> =>
      call("GET", pathOf({ ...filter, order, ...from, limit: String(limit) }), undefined, signal);
    return new TaskSearch(ask, order);
  }, [key, isPast]);
  useEffect(() => {
    if (isPast) return undefined;
    const unsubscribe = newestFrame.subscribe(() => search.changed());
    return () => {
      unsubscribe();
      search.end();
    };
  }, [search]);
  const { rows } = search.state.value;
  useEffect(() => {
    if (!isPast) keepAnswer(key, rows.slice(0, KEPT_ROWS));
  }, [rows]);
  const before = useAnswer<readonly Task[]>(isPast ? key : null).data;
  return { key, search, found: isPast ? foundBefore(before) : search.state.value };
}

function foundBefore(rows: readonly Task[] | undefined): SearchState {
  const problem =
    rows === undefined ? "The dashboard had not loaded these tasks at that time." : null;
  return { ...NOTHING_YET, rows: rows ?? [], isSearching: false, problem };
}

function pathOf(query: Readonly<Record<string, string>>): string {
  return `tasks?${new URLSearchParams(query).toString()}`;
}
