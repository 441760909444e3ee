// Decides until when a worker may start tasks, and which ones the leader has recalled.
// The leader's side is queue/leader/supervisor/task-recall.ts.
import { MAX_PERMIT_MS, PERMIT_MS, PREFETCH_WAIT_MS } from "../../contract/worker-protocol.js";
import type { HeldAttempt } from "../../gen/mesh/v1/external_worker_service.js";
import type { LeaseGrant } from "../../gen/mesh/v1/worker_service.js";

/** A permit must outlast its own round trip and the wait for the next one. */
const PERMIT_SLACK_MS = 500;
/**
 * Maximum payload length that is accepted per `PREFETCH_WAIT_MS`. No task waits longer than that, so at most
 * twice this length is waiting.
 */
export const MAX_PREFETCH_LENGTH = 8 * 1024 * 1024;

type PermitTerms = Pick<LeaseGrant, "recallIndex" | "permit">;

/** Pure: all times are arguments, from one monotonic clock. */
export class StartPermit {
  #expiresAtMs = Number.NEGATIVE_INFINITY;
  #recallIndex = 0;
  /** The tasks up to the recall index that may still start. Undefined means all that were not prefetched. */
  #keptTaskIds: ReadonlySet<string> | undefined;
  #lastRoundTripMs = 0;
  #neededMs = PERMIT_MS;
  #lastStartByMs = Number.NEGATIVE_INFINITY;
  /** The latest returned attempt whose release is not in the log yet. */
  #pendingReturn: HeldAttempt | undefined;
  /** Tasks assigned before this entry would overtake returned ones. */
  #returnedAtIndex = 0;
  #windowEndMs = Number.NEGATIVE_INFINITY;
  #windowLength = 0;

  /** No task may start from this time on. */
  get expiresAtMs(): number {
    return this.#expiresAtMs;
  }

  /** The duration to request. A permit that expired in transit would keep a distant worker idle. */
  get neededMs(): number {
    return this.#neededMs;
  }

  /** The start deadline of the last prefetched task that was accepted. */
  get lastStartByMs(): number {
    return this.#lastStartByMs;
  }

  /** @param sentAtMs when the granted keepalive was sent */
  recordGrant({ permit }: PermitTerms, sentAtMs: number, nowMs: number): void {
    this.#expiresAtMs = sentAtMs + (permit?.permitMs ?? PERMIT_MS);
    // Use the shorter of the last two round trips. A single slow one is a stall, and must not lengthen the wait
    // of a later pause or cancellation.
    const roundTripMs = Math.min(nowMs - sentAtMs, this.#lastRoundTripMs);
    this.#lastRoundTripMs = nowMs - sentAtMs;
    const neededMs = Math.ceil(2 * roundTripMs) + PERMIT_SLACK_MS;
    this.#neededMs = Math.min(Math.max(neededMs, PERMIT_MS), MAX_PERMIT_MS);
  }

  /** Returns whether the grant has a new recall. */
  recall({ recallIndex = 0, permit }: PermitTerms): boolean {
    if (recallIndex <= this.#recallIndex) return false;
    this.#recallIndex = recallIndex;
    this.#keptTaskIds = permit && new Set(permit.keptTaskIds);
    return true;
  }

  isRecalled({ taskId, fence }: HeldAttempt): boolean {
    return fence <= this.#recallIndex && this.#keptTaskIds?.has(taskId) === false;
  }

  /** Returns the start deadline of an arriving prefetched task, or undefined if it must be returned. */
  accept(fence: number, dataLength: number, nowMs: number): number | undefined {
    if (nowMs >= this.#expiresAtMs || fence <= this.#recallIndex) return undefined;
    if (this.#pendingReturn !== undefined || fence < this.#returnedAtIndex) return undefined;
    if (nowMs >= this.#windowEndMs) {
      this.#windowEndMs = nowMs + PREFETCH_WAIT_MS;
      this.#windowLength = 0;
    }
    this.#windowLength += dataLength;
    if (this.#windowLength > MAX_PREFETCH_LENGTH) return undefined;
    this.#lastStartByMs = Math.min(nowMs + PREFETCH_WAIT_MS, this.#expiresAtMs);
    return this.#lastStartByMs;
  }

  recordReturned(attempt: HeldAttempt): void {
    this.#pendingReturn = attempt;
  }

  /** Records that the worker has seen the log up to `index`. */
  observeLog(index: number, isAssigned: (attempt: HeldAttempt) => boolean): void {
    if (this.#pendingReturn === undefined || isAssigned(this.#pendingReturn)) return;
    this.#pendingReturn = undefined;
    this.#returnedAtIndex = index;
  }
}
