// Bulk actions for the selected tasks, or for all that match the filters.
import type { Signal } from "@preact/signals";
import type { TaskJson, TaskStatusWord } from "../../../contract/resources/task.js";
import type { TaskFilter } from "../../state/calls.js";
import { changeMany, type ManyAction, manyProgress } from "../../pieces/change-many.js";
import { formatNumber } from "../../pieces/figure.js";

/** Task IDs, or all tasks that match the filters, including those not loaded. */
export type Selection = ReadonlySet<string> | "all";

const UNFINISHED: readonly TaskStatusWord[] = ["scheduled", "pending", "running", "failed"];

const ACTIONS: readonly {
  readonly action: ManyAction;
  readonly title: string;
  readonly descendants?: true;
  /** The statuses that the action applies to. */
  readonly of: readonly TaskStatusWord[];
}[] = [
  { action: "retry", title: "Retry", of: ["dead", "cancelled"] },
  { action: "cancel", title: "Cancel", of: UNFINISHED },
  { action: "cancel", title: "Cancel with descendants", descendants: true, of: UNFINISHED },
  { action: "delete", title: "Delete", of: ["completed", "dead", "cancelled"] },
];

export interface SelectionBarProps {
  readonly selection: Signal<Selection>;
  readonly rows: readonly TaskJson[];
  readonly filter: TaskFilter;
  readonly onChanged: () => void;
}

export function SelectionBar({ selection, rows, filter, onChanged }: SelectionBarProps) {
  const chosen = selection.value;
  const progress = manyProgress.value;
  if (progress !== undefined) {
    return (
      <div class="selection" role="group" aria-label="In progress">
        {progress.doing}: <span class="figure">{formatNumber(progress.count)}</span> so far
        <button type="button" onClick={progress.stop}>
          Stop
        </button>
      </div>
    );
  }
  const isNone = chosen !== "all" && chosen.size === 0;
  const act = async (action: ManyAction, descendants?: true): Promise<void> => {
    const count = await changeMany(
      action,
      chosen === "all" ? { filter } : { ids: chosen },
      descendants,
    );
    if (count === 0) return;
    selection.value = new Set();
    onChanged();
  };
  return (
    <div class="selection" role="group" aria-label="Selected tasks">
      {isNone ? null : (
        <>
          <span>{chosen === "all" ? "All matching" : formatNumber(chosen.size)} selected</span>
          {ACTIONS.filter(({ of }) => canBe(of, chosen, rows, filter)).map(
            ({ action, title, descendants }) => (
              <button
                key={title}
                type="button"
                class={action === "delete" ? "danger" : undefined}
                onClick={() => void act(action, descendants)}
              >
                {title}…
              </button>
            ),
          )}
          <button type="button" class="quiet" onClick={() => (selection.value = new Set())}>
            Select none
          </button>
        </>
      )}
      {chosen === "all" ? null : (
        <button type="button" class="quiet" onClick={() => (selection.value = "all")}>
          Select all matching
        </button>
      )}
    </div>
  );
}

/** Whether any selected task may be in one of these states. */
function canBe(
  states: readonly TaskStatusWord[],
  chosen: Selection,
  rows: readonly TaskJson[],
  filter: TaskFilter,
): boolean {
  if (chosen !== "all") {
    const among = rows.filter(({ id }) => chosen.has(id));
    // Selected tasks that have left the list may be in any state.
    return among.length < chosen.size || among.some(({ status }) => states.includes(status));
  }
  const asked = filter.status?.split(",") ?? [];
  return asked.length === 0 || states.some((state) => asked.includes(state));
}
