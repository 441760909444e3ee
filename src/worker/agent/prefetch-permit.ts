// Decides whether a worker keeps an arriving prefetched task, and until when it may start it.
// The leader's side is queue/leader/prefetch-recall.ts.
import { PREFETCH_PERMIT_MS, PREFETCH_WAIT_MS } from "../../contract/worker-protocol.js";
import type { HeldAttempt } from "../../gen/mesh/v1/external_worker_service.js";

/** Payload length accepted per PREFETCH_WAIT_MS. No task waits longer, so at most twice as much is waiting. */
export const MAX_PREFETCH_LENGTH = 8 * 1024 * 1024;

/** Pure: all times are arguments, from one monotonic clock. */
export class PrefetchPermit {
  #untilMs = Number.NEGATIVE_INFINITY;
  #recallIndex = 0;
  /** Confirmed once the tasks that were accepted before it can no longer start. */
  #confirming: { readonly index: number; readonly atMs: number } | undefined;
  #recalledIndex = 0;
  #lastStartByMs = Number.NEGATIVE_INFINITY;
  /** The latest return that the log does not show yet. */
  #returning: HeldAttempt | undefined;
  /** Tasks assigned before this entry would overtake returned ones. */
  #returnedAtIndex = 0;
  #windowEndMs = Number.NEGATIVE_INFINITY;
  #windowLength = 0;

  /** @param sentAtMs when the granted keepalive was sent */
  granted(recallIndex: number, sentAtMs: number): void {
    this.#untilMs = sentAtMs + PREFETCH_PERMIT_MS;
    if (recallIndex <= this.#recallIndex) return;
    this.#recallIndex = recallIndex;
    this.#confirming = { index: recallIndex, atMs: this.#lastStartByMs };
  }

  /** No prefetched task with a fence up to this index can start any more. */
  recalledIndex(nowMs: number): number {
    if (this.#confirming !== undefined && nowMs >= this.#confirming.atMs) {
      this.#recalledIndex = this.#confirming.index;
      this.#confirming = undefined;
    }
    return this.#recalledIndex;
  }

  /** Returns the task's start limit, or undefined if it must be returned. */
  accept(fence: number, dataLength: number, nowMs: number): number | undefined {
    if (nowMs >= this.#untilMs || fence <= this.#recallIndex) return undefined;
    if (this.#returning !== undefined || fence < this.#returnedAtIndex) return undefined;
    if (nowMs >= this.#windowEndMs) {
      this.#windowEndMs = nowMs + PREFETCH_WAIT_MS;
      this.#windowLength = 0;
    }
    this.#windowLength += dataLength;
    if (this.#windowLength > MAX_PREFETCH_LENGTH) return undefined;
    this.#lastStartByMs = Math.min(nowMs + PREFETCH_WAIT_MS, this.#untilMs);
    return this.#lastStartByMs;
  }

  returned(attempt: HeldAttempt): void {
    this.#returning = attempt;
  }

  /** The worker has seen the log up to `index`. */
  logReached(index: number, isAssigned: (attempt: HeldAttempt) => boolean): void {
    if (this.#returning === undefined || isAssigned(this.#returning)) return;
    this.#returning = undefined;
    this.#returnedAtIndex = index;
  }
}
