// How many tasks went through the log since this process began to apply it: for rates, which are differences.
import type { TaskTotals } from "../../../gen/mesh/v1/node_watch.js";
import type { QueueChange } from "../../../queue/state/assignment-table.js";

export class TotalsOfTasks {
  readonly #totals = { submitted: 0, started: 0, completed: 0, failed: 0 };

  /** Counts what an entry did. */
  count(changes: readonly QueueChange[]): void {
    const totals = this.#totals;
    for (const change of changes) {
      if (change.kind === "submitted") totals.submitted += 1;
      else if (change.kind === "assigned") totals.started += 1;
      else if (change.kind === "finished") {
        if (change.finish.outcome?.$case === "completed") totals.completed += 1;
        else totals.failed += 1;
      }
    }
  }

  now(): TaskTotals {
    return { ...this.#totals };
  }
}
