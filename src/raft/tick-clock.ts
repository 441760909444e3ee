// Converts elapsed time into ticks. In a busy process, timers fire late or skip intervals. A leader that only
// counted timer calls would underestimate elapsed time, and lead for too long without a quorum.

/** Counts whole ticks and carries the fraction over to the next call. */
export class TickClock {
  readonly #tickMs: number;
  #pendingTicks = 0;
  #lastCallAtMs: number;

  /** @param nowMs monotonic time */
  constructor(tickMs: number, nowMs: number) {
    this.#tickMs = tickMs;
    this.#lastCallAtMs = nowMs;
  }

  /** Returns the ticks since the last call. At least 1, because timers can also fire slightly early. */
  takeElapsedTicks(nowMs: number): number {
    this.#pendingTicks += (nowMs - this.#lastCallAtMs) / this.#tickMs;
    this.#lastCallAtMs = nowMs;
    const ticks = Math.max(1, Math.floor(this.#pendingTicks));
    this.#pendingTicks = Math.max(0, this.#pendingTicks - ticks);
    return ticks;
  }
}
