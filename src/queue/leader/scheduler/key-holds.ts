// Keeps the key of a cancelled or overdue task blocked, and its slots in concurrency limits, while its handler still runs.
//
// The log ends such an attempt immediately and the leader recalls it. Its worker then lists it in each
// keepalive until the handler returns. A new leader takes over the holds in state/aborted-attempts.ts.
import {
  KEY_HOLD_MS,
  type QueueChange,
  type RunningTask,
} from "../../../contract/worker-protocol.js";
import type { ReturnedAttempt } from "../../../gen/mesh/v1/command.js";
import type { QueueGates } from "../../controls/queue-gates.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { AbortedAttempt } from "../../state/aborted-attempts.js";
import type { CoalescingTrigger } from "./coalescing-trigger.js";
import type { WorkerDirectory } from "./worker-directory.js";

export interface KeyHoldsParts {
  readonly gates: Pick<
    QueueGates,
    "keepsSlot" | "holdSlots" | "releaseSlots" | "holdDebounceKey" | "releaseDebounceKey"
  >;
  readonly workers: Pick<WorkerDirectory, "get">;
  readonly pending: Pick<PendingSet, "unblock" | "reloadQueue">;
  readonly proposalTrigger: Pick<CoalescingTrigger, "request">;
  /** Logs that these handlers have returned. */
  readonly propose: (attempts: ReturnedAttempt[]) => Promise<unknown>;
  readonly monotonicMs: () => number;
}

interface Hold {
  readonly expiresAtMs: number;
  /** Index of the entry that ended the attempt. Infinity until it has committed. */
  index: number;
}

export class KeyHolds {
  readonly #parts: KeyHoldsParts;
  /** None is older than KEY_HOLD_MS. */
  readonly #holds = new Map<RunningTask, Hold>();

  constructor(parts: KeyHoldsParts) {
    this.#parts = parts;
  }

  /** Continues the holds of earlier leaders. @param nowMs log time */
  inherit(attempts: readonly AbortedAttempt[], nowMs: number): void {
    for (const { running, index, atMs } of attempts)
      this.#hold(running, index, atMs + KEY_HOLD_MS - nowMs);
  }

  /** Holds the key of an attempt that is being ended without a report from its worker. */
  begin(running: RunningTask): void {
    // A worker without permits does not report when an aborted handler returns. One that has yet to attach may.
    const reportsReturn = this.#parts.workers.get(running.nodeId)?.needsPermit ?? true;
    if (reportsReturn && !this.#holds.has(running)) this.#hold(running, Infinity, KEY_HOLD_MS);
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
    const returned: ReturnedAttempt[] = [];
    for (const [running, hold] of this.#holds) {
      if (running.nodeId !== workerId || recalledIndex < hold.index) continue;
      const { taskId } = running.assignment;
      if (runningTaskIds.includes(taskId)) continue;
      this.#release(running);
      returned.push({ taskId, fence: running.fence });
    }
    // If the proposal is lost, the worker confirms again to the next leader.
    if (returned.length > 0) this.#parts.propose(returned).catch(() => undefined);
  }

  /** Releases the holds that have expired. */
  sweep(): void {
    const nowMs = this.#parts.monotonicMs();
    for (const [running, hold] of this.#holds)
      if (nowMs >= hold.expiresAtMs) this.#release(running);
  }

  #hold(running: RunningTask, index: number, durationMs: number): void {
    const { gates, monotonicMs } = this.#parts;
    const { assignment } = running;
    if (!gates.keepsSlot(assignment)) return;
    gates.holdSlots(assignment);
    if (assignment.debounceKey !== undefined) gates.holdDebounceKey(assignment);
    this.#holds.set(running, { expiresAtMs: monotonicMs() + durationMs, index });
  }

  #release(running: RunningTask): void {
    const { gates, pending, proposalTrigger } = this.#parts;
    const { queue, concurrencyKey = "", debounceKey } = running.assignment;
    this.#holds.delete(running);
    const unblocked = gates.releaseSlots(running.assignment);
    if (unblocked !== undefined) pending.unblock(unblocked, concurrencyKey);
    if (debounceKey !== undefined) {
      gates.releaseDebounceKey(running.assignment);
      // A scheduling round may have evicted the key's next task.
      pending.reloadQueue(queue);
    }
    proposalTrigger.request();
  }
}
