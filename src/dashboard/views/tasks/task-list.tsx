// The filtered task list, for opening one task or changing many.
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import type { TaskPage } from "../../../contract/resources/responses.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import type { Moment } from "../../state/history.js";
import { formatClock, Age, formatSpan } from "../../pieces/age.js";
import { Copyable } from "../../pieces/copyable.js";
import { curl, Empty } from "../../pieces/empty.js";
import { formatNumber } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";
import { Table, type Column } from "../../pieces/table.js";
import { keepResponse, useResponse } from "../../state/responses.js";
import { call, type TaskFilter } from "../../state/calls.js";
import { useKeys } from "../../state/keys.js";
import { goTo, hrefOf, setParams } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { newestFrame } from "../../state/store.js";
import { chosenFilter, chosenOrder, isFiltered, NO_FILTER, Filters } from "./filters.js";
import { type Selection, SelectionBar } from "./selection-bar.js";
import { type SearchState, NOTHING_YET, type Order, TaskSearch } from "./task-search.js";

const KEYS = [{ keys: "n", does: "submit a task", run: () => goTo("tasks", "new") }];

export function TaskList({ moment }: { readonly moment: Moment }) {
  useKeys(KEYS);
  const filter = chosenFilter();
  const { key, search, found } = useSearch(filter, chosenOrder(), moment.isPast);
  const selection = useSignal<Selection>(new Set());
  useEffect(() => void (selection.value = new Set()), [key]);
  const canAct = canDo(moment, "operate");
  const { rows } = found;
  const selected = selection.value === "all" ? new Set(rows.map(({ id }) => id)) : selection.value;
  const selecting = {
    selected,
    onSelect: (next: ReadonlySet<string>) => void (selection.value = next),
  };
  return (
    <section class="view">
      <div class="title-line">
        <h1>Tasks</h1>
        {canDo(moment, "submit") ? (
          <a href={hrefOf("tasks", "new", { type: filter.type ?? null })}>Submit a task</a>
        ) : null}
      </div>
      <Filters frame={moment.frame} />
      <div class="found">
        <p role={isFiltered(filter) ? "status" : undefined} aria-busy={found.isSearching}>
          {foundText(found, moment)}
        </p>
        {isFiltered(filter) ? (
          <button type="button" class="quiet" onClick={() => setParams(NO_FILTER)}>
            Clear filters
          </button>
        ) : null}
        {canAct && rows.length > 0 ? (
          <SelectionBar
            selection={selection}
            rows={rows}
            filter={filter}
            onChanged={() => search.again()}
          />
        ) : null}
      </div>
      <Table
        key={key}
        label="Tasks"
        columns={columnsAt(moment.nowMs)}
        rows={rows}
        keyOf={({ id }) => id}
        onOpen={({ id }) => goTo("tasks", id)}
        onSeen={(first, end) => search.seen(first, end)}
        {...(canAct ? selecting : {})}
        empty={<NoTasks found={found} />}
      />
    </section>
  );
}

function foundText(found: SearchState, { frame, isPast, nowMs }: Moment): string {
  const { rows, isSearching, searched, isWhole, problem } = found;
  if (problem !== null) return problem;
  if (isPast) return `The first ${rows.length} as they were at ${formatClock(nowMs)}`;
  const all = Object.values(frame.counts ?? {}).reduce((sum, count) => sum + count, 0);
  if (isSearching && searched > rows.length) {
    return `${formatNumber(rows.length)} found; searched ${formatNumber(searched)} of ${formatNumber(all)}…`;
  }
  if (isWhole) return `${formatNumber(rows.length)} found`;
  if (!isFiltered(chosenFilter()) && all > 0) return `${formatNumber(all)} tasks`;
  return rows.length === 0 ? "" : `${formatNumber(rows.length)}+ found`;
}

function NoTasks({ found: { isSearching, problem } }: { readonly found: SearchState }) {
  if (isSearching || problem !== null) return null;
  if (isFiltered(chosenFilter())) {
    return (
      <Empty>
        No task matches all of these filters.{" "}
        <button type="button" onClick={() => setParams(NO_FILTER)}>
          Show all tasks
        </button>
      </Empty>
    );
  }
  return (
    <Empty command={curl("POST", "tasks", { type: "process", data: "Hello World" })}>
      No tasks yet. Submitted tasks appear here, newest first:
    </Empty>
  );
}

// The columns of the task list.

/** Maximum length of data and errors in a row. It is more than fits on any screen. */
const MAX_TEXT = 240;

const COLUMNS: readonly Column<TaskJson>[] = [
  { title: "State", width: "11ch", cell: ({ status }) => <StateMark state={status} /> },
  {
    title: "Type",
    width: "minmax(7ch, 1fr)",
    cell: ({ type }) => <span title={type}>{type}</span>,
  },
  { title: "Error or data", width: "minmax(8ch, 3fr)", cell: says },
  { title: "Queue", width: "minmax(6ch, 10ch)", isExtra: true, cell: ({ queue }) => queue },
  {
    title: "Worker",
    width: "8ch",
    isExtra: true,
    cell: ({ workerId }) => <span title={workerId ?? undefined}>{workerId}</span>,
  },
  {
    title: "Attempts",
    width: "8ch",
    align: "end",
    isExtra: true,
    cell: ({ attempts, maxAttempts }) => (
      <span class="figure">
        {attempts} of {maxAttempts}
      </span>
    ),
  },
  { title: "ID", width: "23ch", isExtra: true, cell: ({ id }) => <Copyable text={id} /> },
];

/** @param nowMs the displayed time */
function columnsAt(nowMs: number): readonly Column<TaskJson>[] {
  return [
    ...COLUMNS,
    {
      title: "Duration",
      width: "7ch",
      align: "end",
      isExtra: true,
      cell: (task) => <span class="figure">{ranFor(task, nowMs)}</span>,
    },
    {
      title: "Age",
      width: "7ch",
      align: "end",
      cell: ({ createdAt }) => <Age atMs={Date.parse(createdAt)} nowMs={nowMs} />,
    },
  ];
}

function says({ status, error, data }: TaskJson) {
  if (error === null || status === "completed") {
    return <span class="data-text">{JSON.stringify(data).slice(0, MAX_TEXT)}</span>;
  }
  // Omit the uninformative name "Error".
  const name = error.name === "Error" ? "" : `${error.name}: `;
  return <span class="error-text">{`${name}${error.message}`.slice(0, MAX_TEXT)}</span>;
}

function ranFor({ status, startedAt, finishedAt }: TaskJson, nowMs: number): string {
  if (startedAt === null) return "";
  const startMs = Date.parse(startedAt);
  if (status === "running") return formatSpan(Math.max(0, nowMs - startMs));
  return finishedAt === null ? "" : formatSpan(Date.parse(finishedAt) - startMs);
}

// Runs the search for a filter, and caches the results for stepping back in time.

/** Rows cached from each refresh. */
const KEPT_ROWS = 50;

export interface Search {
  /** Identifies the search. */
  readonly key: string;
  readonly search: TaskSearch;
  /** The results at the displayed time. */
  readonly found: SearchState;
}

function useSearch(filter: TaskFilter, order: Order, isPast: boolean): Search {
  const key = pathOf({ ...filter, order });
  const search = useMemo(() => {
    const ask = ({ limit, ...from }: { limit: number }, signal: AbortSignal): Promise<TaskPage> =>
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
    if (!isPast) keepResponse(key, rows.slice(0, KEPT_ROWS));
  }, [rows]);
  const before = useResponse<readonly TaskJson[]>(isPast ? key : null).data;
  return { key, search, found: isPast ? foundBefore(before) : search.state.value };
}

function foundBefore(rows: readonly TaskJson[] | undefined): SearchState {
  const problem =
    rows === undefined ? "The dashboard had not loaded these tasks at that time." : null;
  return { ...NOTHING_YET, rows: rows ?? [], isSearching: false, problem };
}

function pathOf(query: Readonly<Record<string, string>>): string {
  return `tasks?${new URLSearchParams(query).toString()}`;
}
