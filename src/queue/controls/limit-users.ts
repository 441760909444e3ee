// Keeps a new task from using a named limit that does not exist, even while that limit is being deleted.
import { QueueError } from "../../contract/errors.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { LimitTable } from "../state/limit-table.js";

interface Deletion {
  readonly name: string;
  /** "used" if a submission of the limit was in flight at any time during the search for its tasks. */
  state: "searching" | "used" | "proposed";
}

export class LimitUsers {
  readonly #limits: LimitTable;
  /** The names of the limits in each proposal that is not committed yet. */
  readonly #proposals = new Set<ReadonlySet<string>>();
  readonly #deletions = new Set<Deletion>();

  constructor(limits: LimitTable) {
    this.#limits = limits;
  }

  /**
   * Rejects a task or alert that names an unknown limit, which would let it run unlimited, or that can never fit. Limits
   * change, so only a new task is checked: a resend must find the task that was accepted.
   */
  errorOf(task: TaskDefinition): QueueError | undefined {
    for (const { name, amount } of task.uses?.items ?? []) {
      const field = `uses.${name}`;
      const error = (rule: string): QueueError =>
        new QueueError("invalid_field", `${field} ${rule}`, { field });
      const limit = this.#recordUse(name) ? this.#limits.named.get(name)?.limit : undefined;
      if (limit === undefined)
        return error("is not a named limit: set the limit before you use it");
      if (limit.rate === undefined || amount <= limit.rate.count) continue;
      const rate = `${limit.rate.count} per ${limit.rate.perMs} ms`;
      return error(`can never fit into the rate of ${rate}: split the task, or raise the rate`);
    }
    return task.alert && this.errorOf(task.alert);
  }

  /** Counts the tasks as users of their limits until they are committed, when a search can find them. */
  track(tasks: readonly TaskDefinition[], committed: Promise<unknown>): void {
    const names = new Set<string>();
    for (const { uses } of tasks) for (const { name } of uses?.items ?? []) names.add(name);
    if (names.size === 0) return;
    this.#proposals.add(names);
    const forget = (): void => void this.#proposals.delete(names);
    committed.then(forget, forget);
  }

  /**
   * @param search resolves to whether a committed task uses the limit
   * @param propose gets whether any task does; if none does, the limit is unknown until it resolves
   */
  async delete(
    name: string,
    search: () => Promise<boolean>,
    propose: (isUsed: boolean) => Promise<void>,
  ): Promise<void> {
    const isInFlight = this.#proposals.values().some((names) => names.has(name));
    const deletion: Deletion = { name, state: isInFlight ? "used" : "searching" };
    this.#deletions.add(deletion);
    try {
      const isUsed = (await search()) || deletion.state === "used";
      if (!isUsed) deletion.state = "proposed";
      await propose(isUsed);
    } finally {
      this.#deletions.delete(deletion);
    }
  }

  /** Returns false if the limit's deletion is already proposed. */
  #recordUse(name: string): boolean {
    for (const deletion of this.#deletions) {
      if (deletion.name !== name) continue;
      if (deletion.state === "proposed") return false;
      deletion.state = "used";
    }
    return true;
  }
}
