// Bulk actions for the selected tasks, or for all that match the filters.
import type { Signal } from "@preact/signals";
import type { TaskJson, TaskStatusWord } from "../../../contract/resources/task.js";
import type { TaskFilter } from "../../state/calls.js";
import { runBulkAction, type BulkAction, bulkProgress } from "../../components/bulk-action.js";
import { formatNumber } from "../../components/figure.js";
import { Button } from "../../components/button.js";

/** Task IDs, or all tasks that match the filters, including those not loaded. */
export type Selection = ReadonlySet<string> | "all";

const UNFINISHED: readonly TaskStatusWord[] = ["scheduled", "pending", "running", "failed"];

const ACTIONS: readonly {
  readonly action: BulkAction;
  readonly title: string;
  readonly descendants?: true;
  /** The statuses that the action applies to. */
  readonly appliesTo: readonly TaskStatusWord[];
}[] = [
  { action: "retry", title: "Retry", appliesTo: ["dead", "cancelled"] },
  { action: "cancel", title: "Cancel", appliesTo: UNFINISHED },
  { action: "cancel", title: "Cancel with descendants", descendants: true, appliesTo: UNFINISHED },
  { action: "delete", title: "Delete", appliesTo: ["completed", "dead", "cancelled"] },
];

export interface SelectionBarProps {
  readonly selection: Signal<Selection>;
  readonly rows: readonly TaskJson[];
  readonly filter: TaskFilter;
  readonly onChanged: () => void;
}

export function SelectionBar({ selection, rows, filter, onChanged }: SelectionBarProps) {
  const selected = selection.value;
  const progress = bulkProgress.value;
  if (progress !== undefined) {
    return (
      <div class="selection" role="group" aria-label="In progress">
        {progress.progressLabel}: <span class="figure">{formatNumber(progress.count)}</span> so far
        <Button onClick={progress.stop}>Stop</Button>
      </div>
    );
  }
  const isEmpty = selected !== "all" && selected.size === 0;
  const runAction = async (action: BulkAction, descendants?: true): Promise<void> => {
    const count = await runBulkAction(
      action,
      selected === "all" ? { filter } : { ids: selected },
      descendants,
    );
    if (count === 0) return;
    selection.value = new Set();
    onChanged();
  };
  return (
    <div class="selection" role="group" aria-label="Selected tasks">
      {isEmpty ? null : (
        <>
          <span>{selected === "all" ? "All matching" : formatNumber(selected.size)} selected</span>
          {ACTIONS.filter(({ appliesTo }) => mayHaveStatus(appliesTo, selected, rows, filter)).map(
            ({ action, title, descendants }) => (
              <Button
                key={title}
                class={action === "delete" ? "danger" : undefined}
                onClick={() => void runAction(action, descendants)}
              >
                {title}…
              </Button>
            ),
          )}
          <Button class="quiet" onClick={() => (selection.value = new Set())}>
            Select none
          </Button>
        </>
      )}
      {selected === "all" ? null : (
        <Button class="quiet" onClick={() => (selection.value = "all")}>
          Select all matching
        </Button>
      )}
    </div>
  );
}

/** Whether any selected task may be in one of these states. */
function mayHaveStatus(
  states: readonly TaskStatusWord[],
  selected: Selection,
  rows: readonly TaskJson[],
  filter: TaskFilter,
): boolean {
  if (selected !== "all") {
    const selectedRows = rows.filter(({ id }) => selected.has(id));
    // Selected tasks that have left the list may be in any state.
    return (
      selectedRows.length < selected.size ||
      selectedRows.some(({ status }) => states.includes(status))
    );
  }
  const filteredStatuses = filter.status?.split(",") ?? [];
  return filteredStatuses.length === 0 || states.some((state) => filteredStatuses.includes(state));
}
