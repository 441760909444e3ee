// What a full Redis accepts from a write that names no attempt: the values of a running task, and the few small
// variables that a worker needs before it has one, such as bindings and rate limits. See reserve.ts.
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { Growth } from "../../task/define-transaction.js";

/** Celery stores the outcome of a revoked or killed task outside its attempt. Each task has only a few of these. */
const CELERY_RESULT_KEY = /celery-task-meta-|chord-unlock-/;
const SMALL_VARIABLES = { bytes: 512, perQueue: 64, queues: 64 };

/** Lasts for as long as Redis stays full. */
export class UnnamedWrites {
  readonly #table: Pick<AssignmentTable, "get">;
  /** The small variables that were written, by queue. */
  readonly #smallKeys = new Map<string, Set<string>>();

  constructor(table: Pick<AssignmentTable, "get">) {
    this.#table = table;
  }

  accepts(values: readonly Growth[]): boolean {
    return values.every(
      (value) =>
        this.#table.get(value.taskId) !== undefined ||
        CELERY_RESULT_KEY.test(value.key) ||
        this.#acceptsSmall(value),
    );
  }

  #acceptsSmall({ queue, taskId, key, bytes }: Growth): boolean {
    if (taskId === "?" || bytes > SMALL_VARIABLES.bytes) return false;
    if (!this.#smallKeys.has(queue) && this.#smallKeys.size >= SMALL_VARIABLES.queues) return false;
    const keys = this.#smallKeys.get(queue) ?? new Set();
    if (keys.size < SMALL_VARIABLES.perQueue) this.#smallKeys.set(queue, keys.add(taskId + key));
    return keys.has(taskId + key);
  }
}
