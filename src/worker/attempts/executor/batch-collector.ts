// Decides when the tasks that the leader has put in a batch may start.
import type { BatchType } from "../../../gen/mesh/v1/batch.js";
import type { TaskAssignment } from "./attempt.js";

/** The last tasks of a batch are still in flight when the leader closes it. */
const IN_FLIGHT_MS = 50;
/** A batch that does not wait has its final size. A task is missing only if it was cancelled on the way. */
const MISSING_AFTER_MS = 1_000;

interface Collection {
  readonly tasks: TaskAssignment[];
  readonly timer: NodeJS.Timeout;
}

export class BatchCollector {
  readonly #types: readonly BatchType[];
  readonly #onReady: () => void;
  /** By batch ID. A task that arrives after its batch was ready starts a new collection. */
  readonly #collecting = new Map<number, Collection>();
  readonly #ready = new WeakMap<TaskAssignment, readonly TaskAssignment[]>();
  #takenCount = 0;

  constructor(types: readonly BatchType[], onReady: () => void) {
    this.#types = types;
    this.#onReady = onReady;
  }

  add(assignment: TaskAssignment): void {
    const { batch, type } = assignment;
    if (batch === undefined) return;
    let collection = this.#collecting.get(batch.id);
    if (collection === undefined) {
      const { size, waitMs = 0 } = this.#types.find((one) => one.type === type) ?? {};
      const delayMs = waitMs > 0 && batch.size === size ? waitMs + IN_FLIGHT_MS : MISSING_AFTER_MS;
      const timer = setTimeout(() => this.#close(batch.id), delayMs).unref();
      this.#collecting.set(batch.id, (collection = { tasks: [], timer }));
    }
    if (collection.tasks.push(assignment) >= batch.size) this.#close(batch.id);
  }

  /**
   * The waiting tasks of this one's batch, as they must start: with an ID of their own, their actual number, and the
   * shortest of their timeouts. Empty while more may come.
   */
  take(assignment: TaskAssignment, isWaiting: (task: TaskAssignment) => boolean): TaskAssignment[] {
    const tasks = this.#ready.get(assignment)?.filter(isWaiting);
    if (tasks === undefined) return [];
    const shortestMs = Math.min(...tasks.map(({ timeoutMs }) => timeoutMs || Infinity));
    const timeoutMs = shortestMs === Infinity ? 0 : shortestMs;
    const batch = { id: (this.#takenCount += 1), size: tasks.length };
    return tasks.map((task) => ({ ...task, timeoutMs, batch }));
  }

  closeAll(): void {
    for (const id of this.#collecting.keys()) this.#close(id);
  }

  #close(id: number): void {
    const { tasks = [], timer } = this.#collecting.get(id) ?? {};
    clearTimeout(timer);
    this.#collecting.delete(id);
    for (const task of tasks) this.#ready.set(task, tasks);
    this.#onReady();
  }
}
