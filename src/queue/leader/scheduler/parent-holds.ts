// Keeps bound children, which are cancelled if their parent fails, from starting until that has happened. It also
// keeps a retried parent from starting until they continue. requests/child-sweeper.ts does both.
//
// A hold begins when the failure is proposed, because the slot that the parent frees could start a child.
import type { Command } from "../../../gen/mesh/v1/command.js";
import type { PendingTask } from "../../task/pending-task.js";
import { failuresOf } from "./proposed-failures.js";

/** Beyond this many unswept parents, every bound task is held. */
export const MAX_UNSWEPT = 1_000;

interface Eviction {
  readonly queues: Set<string>;
  /** Redis has all of its tasks once it has applied this entry. */
  readonly index: number;
}

export class ParentHolds {
  readonly #reloadQueue: (queue: string) => void;
  /** The entry in which each task may fail, until Redis has applied it. */
  readonly #proposed = new Map<string, number>();
  #unswept = new Set<string>();
  #hasAllUnswept = false;
  /** The tasks that were removed from memory, by the task that holds them. */
  readonly #evictions = new Map<string, Eviction>();
  #proposedIndex = 0;
  #redisIndex = 0;
  #onUnswept: (() => void) | undefined;

  constructor(reloadQueue: (queue: string) => void) {
    this.#reloadQueue = reloadQueue;
  }

  /** The parents that have failed or were retried since their last sweep. */
  get unswept(): ReadonlySet<string> {
    return this.#unswept;
  }

  /** Sets the only listener, which is called when `unswept` has been read and is not empty. */
  onUnswept(listener: () => void): void {
    this.#onUnswept = listener;
  }

  /** Whether the task must not start. The caller then removes it from memory, and it is read again later. */
  withholds({ queue, boundTo }: PendingTask): boolean {
    const holder = boundTo?.ids.find((id) => this.#isHolding(id));
    if (holder === undefined) return false;
    const key = this.#hasAllUnswept ? holder : "";
    const queues = this.#evictions.get(key)?.queues ?? new Set<string>();
    this.#evictions.set(key, { queues: queues.add(queue), index: this.#proposedIndex });
    return true;
  }

  /** Call it before the entry's assignments, even if it has no other commands. */
  recordProposed(commands: readonly Command[], index: number): void {
    this.#proposedIndex = commands.length > 0 ? index : index - 1;
    for (const { id } of failuresOf(commands)) this.#proposed.set(id, index);
  }

  /** Holds the tasks whose sweep Redis has reported as changed, until `load` shows which are unswept. */
  recordReported(ids: readonly string[]): void {
    for (const id of ids) this.#unswept.add(id);
  }

  /** Holds every bound task until the next `load`, because reports may have been missed. */
  invalidate(): void {
    this.#hasAllUnswept = false;
  }

  /** @param ids the first MAX_UNSWEPT of the unswept parents in Redis */
  load(ids: readonly string[]): void {
    this.#unswept = new Set(ids);
    this.#hasAllUnswept = ids.length < MAX_UNSWEPT;
    this.#release();
    if (ids.length > 0) this.#onUnswept?.();
  }

  /** Call it after the reports up to `index` have been recorded. */
  redisReached(index: number): void {
    this.#redisIndex = index;
    for (const [id, proposedAt] of this.#proposed)
      if (proposedAt <= index) this.#proposed.delete(id);
    this.#release();
  }

  #isHolding(id: string): boolean {
    return !this.#hasAllUnswept || this.#proposed.has(id) || this.#unswept.has(id);
  }

  #release(): void {
    for (const [id, { queues, index }] of this.#evictions) {
      if (this.#isHolding(id) || index > this.#redisIndex) continue;
      this.#evictions.delete(id);
      for (const queue of queues) this.#reloadQueue(queue);
    }
  }
}
