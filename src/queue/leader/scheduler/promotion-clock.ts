// Tracks when the next scheduled task is due, so that the leader need not poll. The leader proposes a promotion
// at that time, and repeats it while more tasks are due.
import { timerDelayMs } from "../../log-time/clocks.js";

export class PromotionClock {
  readonly #now: () => number;
  readonly #onDue: () => void;
  #nextDueAtMs: number | undefined;
  #isInFlight = false;
  #timer: NodeJS.Timeout | undefined;
  #stopped = false;

  /**
   * @param now milliseconds since the epoch
   * @param onDue called when a promotion should be proposed
   */
  constructor(now: () => number, onDue: () => void) {
    this.#now = now;
    this.#onDue = onDue;
  }

  /** Records that a task is due at `runAtMs`. */
  schedule(runAtMs: number): void {
    if (this.#nextDueAtMs !== undefined && this.#nextDueAtMs <= runAtMs) return;
    this.#nextDueAtMs = runAtMs;
    this.#arm();
  }

  /** Whether to propose a promotion now. Returns true only once until `complete` is called. */
  tryBegin(nowMs: number): boolean {
    if (this.#isInFlight || this.#nextDueAtMs === undefined || this.#nextDueAtMs > nowMs)
      return false;
    this.#isInFlight = true;
    this.#nextDueAtMs = undefined;
    return true;
  }

  /**
   * Call after the promotion in flight is applied, or after Redis is reloaded.
   *
   * @param nextMs when the next scheduled task is due, according to Redis
   */
  complete(nextMs: number | undefined): void {
    this.#isInFlight = false;
    if (nextMs !== undefined) this.schedule(nextMs);
    this.#arm();
  }

  /** Stops permanently. Later calls of `schedule` start no timer. */
  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#nextDueAtMs = undefined;
  }

  #arm(): void {
    clearTimeout(this.#timer);
    if (this.#stopped || this.#isInFlight || this.#nextDueAtMs === undefined) return;
    this.#timer = setTimeout(
      () => {
        if (this.#nextDueAtMs !== undefined && this.#nextDueAtMs > this.#now()) this.#arm();
        else this.#onDue();
      },
      timerDelayMs(this.#nextDueAtMs, this.#now()),
    );
  }
}
