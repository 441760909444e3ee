// SDKs up to release 0.4 do not name the attempt that makes a write. This guesses which of their variables and task
// data a full Redis must accept. Add nothing here: see reserve.ts for the rule.
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { Growth } from "../../task/define-transaction.js";
import type { MemoryMonitor } from "../redis-pipeline/memory-monitor.js";

/** Any value is accepted up to this share of maxmemory while tasks are running. */
const MAX_USED_SHARE = 1.1;
/** Each accepted task has only a few of these. */
const CELERY_RESULT_KEY = /celery-task-meta-|chord-unlock-/;
/** Workers keep rewriting a few small variables, such as bindings and rate limits, also before they have a task. */
const SMALL_VARIABLES = { bytes: 512, perQueue: 64, queues: 64 };

interface UnnamedWritesParts {
  readonly memory: Pick<MemoryMonitor, "usedShare">;
  readonly table: Pick<AssignmentTable, "get" | "size">;
}

/** Lasts for as long as Redis stays full. */
export class UnnamedWrites {
  readonly #parts: UnnamedWritesParts;
  /** The small variables that were written, by queue. */
  readonly #smallKeys = new Map<string, Set<string>>();

  constructor(parts: UnnamedWritesParts) {
    this.#parts = parts;
  }

  accepts(values: readonly Growth[]): boolean {
    const { memory, table } = this.#parts;
    return values.every(
      (value) =>
        table.get(value.taskId) !== undefined ||
        CELERY_RESULT_KEY.test(value.key) ||
        this.#acceptsSmall(value) ||
        (table.size > 0 && memory.usedShare < MAX_USED_SHARE),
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
