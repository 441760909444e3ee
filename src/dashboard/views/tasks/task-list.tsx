// The filtered task list, for opening one task or changing many.
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { shownStatus } from "../../../contract/presentation.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import type { Snapshot } from "../../state/history.js";
import { formatClock, Age, formatSpan } from "../../components/age.js";
import { curl, Empty } from "../../components/empty.js";
import { formatNumber } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { Table, type Column } from "../../components/table.js";
import { cacheResponse, useResponse } from "../../state/responses.js";
import { call, type TaskFilter } from "../../state/calls.js";
import { useKeys } from "../../state/keys.js";
import { goTo, hrefOf, savedState, saveForReturn, setParams } from "../../state/route.js";
import { canDo, seesAllQueues } from "../../state/session.js";
import { DataSource } from "../../state/staleness.js";
import { newestFrame } from "../../state/store.js";
import { currentFilter, currentOrder, isFiltered, NO_FILTER, Filters } from "./filters.js";
import { NO_SELECTION, SelectionBar } from "./selection-bar.js";
import { dataOf, nameOf } from "./submission.js";
import {
  type FetchPage,
  type SearchState,
  INITIAL_STATE,
  type Order,
  TaskSearch,
} from "./task-search.js";
import { Button } from "../../components/button.js";

const KEYS = [{ keys: "n", description: "submit a task", run: () => goTo("tasks", "new") }];

export function TaskList({ snapshot }: { readonly snapshot: Snapshot }) {
  useKeys(KEYS);
  const filter = currentFilter();
  const { key, search, results } = useSearch(filter, currentOrder(), snapshot.isPast);
  const selection = useSignal(NO_SELECTION);
  useEffect(() => void (selection.value = NO_SELECTION), [key]);
  const canAct = canDo(snapshot, "operate");
  const { rows } = results;
  const { isAll, ids } = selection.value;
  const otherRows = (some: ReadonlySet<string>) =>
    rows.map(({ id }) => id).filter((id) => !some.has(id));
  const selectionProps = {
    selected: isAll ? new Set(otherRows(ids)) : ids,
    onSelect: (next: ReadonlySet<string>) => {
      const stillExcepted = [...ids].filter((id) => !next.has(id));
      selection.value = {
        isAll,
        ids: isAll ? new Set([...stillExcepted, ...otherRows(next)]) : next,
      };
    },
  };
  return (
    <section class="view">
      <div class="title-line">
        <h1>Tasks</h1>
        {canDo(snapshot, "submit") ? (
          <a href={hrefOf("tasks", "new", { type: filter.type ?? null })}>Submit a task</a>
        ) : null}
      </div>
      <Filters frame={snapshot.frame} />
      <div class="found">
        <p role={isFiltered(filter) ? "status" : undefined} aria-busy={results.isSearching}>
          {resultSummary(results, snapshot)}
        </p>
        {isFiltered(filter) ? (
          <Button class="quiet" onClick={() => setParams(NO_FILTER)}>
            Clear filters
          </Button>
        ) : null}
        {canAct && rows.length > 0 ? (
          <SelectionBar
            selection={selection}
            rows={rows}
            filter={filter}
            onChanged={() => search.refreshNow()}
          />
        ) : null}
      </div>
      <Table
        key={key}
        label="Tasks"
        columns={columnsAt(snapshot.nowMs)}
        rows={rows}
        keyOf={({ id }) => id}
        onOpen={({ id }) => goTo("tasks", id)}
        onRangeRendered={(first, end) => search.setVisibleRange(first, end)}
        {...(canAct ? selectionProps : {})}
        empty={<NoTasks results={results} />}
      />
    </section>
  );
}

function resultSummary(results: SearchState, { frame, isPast, nowMs }: Snapshot): string {
  const { rows, isSearching, searched, isComplete, problem } = results;
  if (problem !== null) return problem;
  if (isPast) return `The first ${rows.length} as they were at ${formatClock(nowMs)}`;
  const totalCount = Object.values(frame.counts ?? {}).reduce((sum, count) => sum + count, 0);
  if (isSearching && searched > rows.length) {
    return `${formatNumber(rows.length)} found; searched ${formatNumber(searched)} of ${formatNumber(totalCount)}…`;
  }
  if (isComplete) return `${formatNumber(rows.length)} found`;
  if (!isFiltered(currentFilter()) && seesAllQueues() && totalCount > 0)
    return `${formatNumber(totalCount)} tasks`;
  return rows.length === 0 ? "" : `${formatNumber(rows.length)}+ found`;
}

function NoTasks({ results }: { readonly results: SearchState }) {
  const { isSearching, problem, retained } = results;
  if (isSearching || problem !== null) return null;
  if (isFiltered(currentFilter())) {
    return (
      <Empty retained={retained}>
        No task matches all of these filters.{" "}
        <Button onClick={() => setParams(NO_FILTER)}>Show all tasks</Button>
      </Empty>
    );
  }
  return (
    <Empty
      command={curl("POST", "tasks", { type: "process", data: "Hello World" })}
      retained={retained}
    >
      No tasks yet. Submitted tasks appear here, newest first:
    </Empty>
  );
}

// The columns of the task list.

/** Maximum length of data and errors in a row. It is more than fits on any screen. */
const MAX_TEXT_LENGTH = 240;

/** @param nowMs the displayed time */
function columnsAt(nowMs: number): readonly Column<TaskJson>[] {
  return [
    {
      title: "State",
      width: "13ch",
      cell: (task) => <StateMark state={shownStatus(task)}>{task.waitingFor}</StateMark>,
    },
    {
      title: "Type",
      width: "minmax(7ch, 1fr)",
      cell: (task) => <span title={task.type}>{nameOf(task)}</span>,
    },
    { title: "Error or data", width: "minmax(8ch, 3fr)", cell: errorOrDataCell },
    {
      title: "Queue",
      width: "minmax(6ch, 10ch)",
      isHiddenOnPhone: true,
      cell: ({ queue }) => queue,
    },
    {
      title: "Worker",
      width: "minmax(8ch, 1fr)",
      isHiddenOnPhone: true,
      cell: ({ workerId }) => <span title={workerId ?? undefined}>{workerId}</span>,
    },
    {
      title: "Attempts",
      width: "8ch",
      align: "end",
      isHiddenOnPhone: true,
      cell: ({ attempts, maxAttempts, job }) => (
        <span class="figure">{job ? attempts : `${attempts} of ${maxAttempts}`}</span>
      ),
    },
    {
      title: "ID",
      width: "23ch",
      isHiddenOnPhone: true,
      cell: ({ id, job }) => (
        <a href={hrefOf("tasks", id)} tabIndex={-1}>
          <code>{job?.id ?? id}</code>
        </a>
      ),
    },
    {
      title: "Duration",
      width: "7ch",
      align: "end",
      isHiddenOnPhone: true,
      cell: (task) => <span class="figure">{runTimeText(task, nowMs)}</span>,
    },
    {
      title: "Age",
      width: "7ch",
      isHiddenOnPhone: true,
      align: "end",
      cell: ({ createdAt }) => <Age atMs={Date.parse(createdAt)} nowMs={nowMs} />,
    },
  ];
}

function errorOrDataCell(task: TaskJson) {
  const { status, error } = task;
  if (error === null || status === "completed") {
    return <span class="data-text">{JSON.stringify(dataOf(task)).slice(0, MAX_TEXT_LENGTH)}</span>;
  }
  // Omit the uninformative name "Error".
  const name = error.name === "Error" ? "" : `${error.name}: `;
  return <span class="error-text">{`${name}${error.message}`.slice(0, MAX_TEXT_LENGTH)}</span>;
}

function runTimeText({ status, startedAt, finishedAt }: TaskJson, nowMs: number): string {
  if (startedAt === null) return "";
  const startMs = Date.parse(startedAt);
  if (status === "running") return formatSpan(Math.max(0, nowMs - startMs));
  return finishedAt === null ? "" : formatSpan(Date.parse(finishedAt) - startMs);
}

// Runs the search for a filter, and caches the results for stepping back in time.

/** Rows cached from each refresh. */
const CACHED_ROWS = 50;

export interface Search {
  /** Identifies the search. */
  readonly key: string;
  readonly search: TaskSearch;
  /** The results at the displayed time. */
  readonly results: SearchState;
}

function useSearch(filter: TaskFilter, order: Order, isPast: boolean): Search {
  const key = pathOf({ ...filter, order });
  const search = useMemo(() => {
    let source: DataSource | undefined;
    const fetchPage: FetchPage = ({ limit, ...position }, signal) => {
      const path = pathOf({ ...filter, order, ...position, limit: String(limit) });
      source ??= new DataSource(signal);
      return source.track(call("GET", path, undefined, signal));
    };
    return new TaskSearch(fetchPage, order, savedState(key) as TaskSearch | undefined);
  }, [key, isPast]);
  saveForReturn(key, search);
  useEffect(() => {
    if (isPast) return undefined;
    const unsubscribe = newestFrame.subscribe(() => search.invalidate());
    return () => {
      unsubscribe();
      search.close();
    };
  }, [search]);
  const { rows } = search.state.value;
  useEffect(() => {
    if (!isPast) cacheResponse(key, rows.slice(0, CACHED_ROWS));
  }, [rows]);
  const cachedRows = useResponse<readonly TaskJson[]>(isPast ? key : null).data;
  return { key, search, results: isPast ? pastResults(cachedRows) : search.state.value };
}

function pastResults(rows: readonly TaskJson[] | undefined): SearchState {
  const problem =
    rows === undefined ? "The dashboard had not loaded these tasks at that time." : null;
  return { ...INITIAL_STATE, rows: rows ?? [], isSearching: false, problem };
}

function pathOf(query: Readonly<Record<string, string>>): string {
  return `tasks?${new URLSearchParams(query).toString()}`;
}
