// Keeps an ordered key blocked while the handler of a cancelled or overdue task is still running.
//
// The log ends such an attempt immediately and the leader recalls it. Its worker then lists it in each
// keepalive until the handler returns. Holds are not replicated, so they end with the leader's term.
import { KEY_HOLD_MS, type QueueChange, type RunningTask } from "../../contract/worker-protocol.js";
import type { QueueGates } from "../controls/queue-gates.js";
import type { WorkerDirectory } from "./worker-directory.js";

export interface KeyHoldsParts {
  readonly gates: Pick<QueueGates, "isOrdered" | "holdKey" | "releaseKey">;
  readonly workers: Pick<WorkerDirectory, "get">;
  /** Called when the key may start its next task. */
  readonly onOpened: (queue: string, key: string) => void;
  readonly monotonicMs: () => number;
}

interface Hold {
  readonly key: string;
  readonly expiresAtMs: number;
  /** Index of the entry that ended the attempt. Infinity until it has committed. */
  index: number;
}

export class KeyHolds {
  readonly #parts: KeyHoldsParts;
  /** At most one for each ordered key, and none older than KEY_HOLD_MS. */
  readonly #holds = new Map<RunningTask, Hold>();

  constructor(parts: KeyHoldsParts) {
    this.#parts = parts;
  }

  /** Holds the key of an attempt that is being ended without a report from its worker. */
  begin(running: RunningTask): void {
    const { gates, workers, monotonicMs } = this.#parts;
    const { queue, concurrencyKey: key } = running.assignment;
    if (key === undefined || !gates.isOrdered(queue)) return;
    // Older workers do not report when an aborted handler returns.
    if (workers.get(running.nodeId)?.needsPermit !== true || this.#holds.has(running)) return;
    gates.holdKey(queue, key);
    this.#holds.set(running, { key, expiresAtMs: monotonicMs() + KEY_HOLD_MS, index: Infinity });
  }

  committed(changes: readonly QueueChange[], index: number): void {
    if (this.#holds.size === 0) return;
    for (const change of changes) {
      if (change.kind !== "cancelled" && change.kind !== "overdue") continue;
      const hold = change.running && this.#holds.get(change.running);
      if (hold !== undefined) hold.index = index;
    }
  }

  /**
   * Releases the holds of handlers that have returned. Of the tasks recalled up to `recalledIndex`, the worker
   * is still running only `runningTaskIds`.
   */
  handleConfirmation(
    workerId: string,
    recalledIndex: number,
    runningTaskIds: readonly string[],
  ): void {
    for (const [running, hold] of this.#holds) {
      if (running.nodeId !== workerId || recalledIndex < hold.index) continue;
      if (!runningTaskIds.includes(running.assignment.taskId)) this.#release(running, hold);
    }
  }

  /** Releases the holds that have expired. */
  sweep(): void {
    const nowMs = this.#parts.monotonicMs();
    for (const [running, hold] of this.#holds)
      if (nowMs >= hold.expiresAtMs) this.#release(running, hold);
  }

  #release(running: RunningTask, { key }: Hold): void {
    const { queue } = running.assignment;
    this.#holds.delete(running);
    if (this.#parts.gates.releaseKey(queue, key)) this.#parts.onOpened(queue, key);
  }
}
