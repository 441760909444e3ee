// Decides which variables and task data a full Redis still accepts: those that workers need to drain the backlog.
import { QueueError } from "../../../contract/errors.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { Growth } from "../../task/define-transaction.js";
import type { MemoryMonitor } from "../redis-pipeline/memory-monitor.js";

/** A write need not name the task that makes it, so any may use this share of maxmemory while tasks are running. */
const RESERVE_SHARE = 0.1;
/** Celery stores these from a pool process that does not know the attempt. Each accepted task has only a few. */
const CELERY_RESULT_KEY = /celery-task-meta-|chord-unlock-/;
/** Workers keep rewriting a few small variables, such as bindings and rate limits, also before they have a task. */
const SMALL_VARIABLES = { bytes: 512, perQueue: 64, queues: 64 };
const RETRY = { retryAfterMs: 1_000 };

export interface GrowthLimitParts {
  readonly memory: Pick<MemoryMonitor, "fullReason" | "usedShare">;
  readonly table: Pick<AssignmentTable, "get" | "size">;
}

export class GrowthLimit {
  readonly #parts: GrowthLimitParts;
  /** The small variables that were written since Redis became full, by queue. */
  readonly #smallKeys = new Map<string, Set<string>>();

  constructor(parts: GrowthLimitParts) {
    this.#parts = parts;
  }

  /** Admits the values of one atomic write. @throws QueueError "overloaded" */
  admit(values: readonly Growth[]): void {
    const { memory, table } = this.#parts;
    const { fullReason } = memory;
    if (fullReason === undefined) {
      if (this.#smallKeys.size > 0) this.#smallKeys.clear();
      return;
    }
    const hasReserve = table.size > 0 && memory.usedShare < 1 + RESERVE_SHARE;
    for (const value of values) {
      if (table.get(value.taskId) !== undefined || CELERY_RESULT_KEY.test(value.key)) continue;
      if (!this.#admitSmall(value) && !hasReserve)
        throw new QueueError("overloaded", fullReason, RETRY);
    }
  }

  #admitSmall({ queue, taskId, key, bytes }: Growth): boolean {
    if (taskId === "?" || bytes > SMALL_VARIABLES.bytes) return false;
    if (!this.#smallKeys.has(queue) && this.#smallKeys.size >= SMALL_VARIABLES.queues) return false;
    const keys = this.#smallKeys.get(queue) ?? new Set();
    if (keys.size < SMALL_VARIABLES.perQueue) this.#smallKeys.set(queue, keys.add(taskId + key));
    return keys.has(taskId + key);
  }
}
