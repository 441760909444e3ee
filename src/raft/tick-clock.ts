// Converts elapsed time into ticks. In a busy process, timers fire late or skip intervals. A leader that only
// counted timer calls would underestimate elapsed time, and lead for too long without a quorum.

/** Counts whole ticks and carries the fraction over to the next call. */
export class TickClock {
  readonly #tickMs: number;
  #ticksOwed = 0;
  #askedAtMs: number;

  /** @param nowMs monotonic time */
  constructor(tickMs: number, nowMs: number) {
    this.#tickMs = tickMs;
    this.#askedAtMs = nowMs;
  }

  /** Returns the ticks since the last call. At least 1, because timers can also fire slightly early. */
  passed(nowMs: number): number {
    this.#ticksOwed += (nowMs - this.#askedAtMs) / this.#tickMs;
    this.#askedAtMs = nowMs;
    const ticks = Math.max(1, Math.floor(this.#ticksOwed));
    this.#ticksOwed = Math.max(0, this.#ticksOwed - ticks);
    return ticks;
  }
}
