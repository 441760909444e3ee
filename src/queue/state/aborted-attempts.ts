// The cancelled and overdue attempts whose handlers may still be running under a key or a concurrency limit. Every node
// keeps the list as it applies the log, so a new leader holds the same slots. See leader/scheduler/key-holds.ts.
import { KEY_HOLD_MS, type QueueChange, type RunningTask } from "../../contract/worker-protocol.js";
import type { Assignment, CommandBatch } from "../../gen/mesh/v1/command.js";
import type { QueueTable } from "./queue-table.js";
import { RULE } from "../old-formats/rules.js";

export interface AbortedAttempt {
  readonly running: RunningTask;
  /** The index and time of the entry that ended it. */
  readonly index: number;
  readonly atMs: number;
}

type Queues = Pick<QueueTable, "isOrdered" | "keepsSlot">;

export class AbortedAttempts {
  readonly #queues: Queues;
  /** By task ID, oldest first. None is older than KEY_HOLD_MS. */
  readonly #attempts = new Map<string, AbortedAttempt>();

  constructor(queues: Queues) {
    this.#queues = queues;
  }

  /** @param changes what the batch did to the assignment table */
  apply(
    index: number,
    { atMs, commands }: CommandBatch,
    changes: readonly QueueChange[],
    version: number,
  ): void {
    if (version < RULE.REPLICATED_HOLDS) return;
    for (const change of changes) {
      if (change.kind !== "cancelled" && change.kind !== "overdue") continue;
      const { running, taskId } = change;
      if (running === undefined) continue;
      if (!this.#isHeld(running.assignment, version)) continue;
      this.#attempts.delete(taskId);
      this.#attempts.set(taskId, { running, index, atMs });
    }
    if (this.#attempts.size === 0) return;
    for (const { kind } of commands) {
      for (const { taskId, fence } of kind?.$case === "releaseHolds" ? kind.value.attempts : [])
        if (this.#attempts.get(taskId)?.running.fence === fence) this.#attempts.delete(taskId);
    }
    for (const [taskId, attempt] of this.#attempts) {
      if (attempt.atMs + KEY_HOLD_MS > atMs) break;
      this.#attempts.delete(taskId);
    }
  }

  #isHeld(assignment: Assignment, version: number): boolean {
    if (version >= RULE.KEPT_SLOTS) return this.#queues.keepsSlot(assignment);
    const { queue, concurrencyKey, debounceKey } = assignment;
    return (
      debounceKey !== undefined || (concurrencyKey !== undefined && this.#queues.isOrdered(queue))
    );
  }

  toSnapshot(): AbortedAttempt[] {
    return [...this.#attempts.values()];
  }

  restore(attempts: readonly AbortedAttempt[]): void {
    this.#attempts.clear();
    for (const one of attempts) this.#attempts.set(one.running.assignment.taskId, one);
  }
}
