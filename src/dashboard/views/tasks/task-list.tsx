// The tasks that the filters find, to look at one or to change many.
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { formatClock } from "../../pieces/age.js";
import { curl, Empty } from "../../pieces/empty.js";
import { formatNumber } from "../../pieces/figure.js";
import { Table } from "../../pieces/table.js";
import type { Moment } from "../../state/frame.js";
import { useKeys } from "../../state/keys.js";
import { goTo, hrefOf, setParams } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { chosenFilter, chosenOrder, isFiltered, NO_FILTER } from "./filter.js";
import { Filters } from "./filters.js";
import { type Selection, SelectionBar } from "./selection-bar.js";
import { columnsAt } from "./task-columns.js";
import type { SearchState } from "./task-search.js";
import { useSearch } from "./use-search.js";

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
