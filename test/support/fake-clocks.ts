// Clocks that tests control. They model several machines whose clocks run at the same rate.
import type { Clocks } from "../../src/queue/log-time/clocks.js";

export class FakeClocks implements Clocks {
  #monotonicMs: number;

  /**
   * @param wall the initial wall clock time
   * @param monotonic the initial monotonic time
   */
  constructor(
    public wall: number,
    monotonic = 1_000,
  ) {
    this.#monotonicMs = monotonic;
  }

  wallMs(): number {
    return this.wall;
  }

  monotonicMs(): number {
    return this.#monotonicMs;
  }

  advance(ms: number): void {
    this.wall += ms;
    this.#monotonicMs += ms;
  }

  /** Simulates a system suspend, during which the monotonic clock stops. */
  suspend(ms: number): void {
    this.wall += ms;
  }

  /** Steps the wall clock. */
  stepWallClock(byMs: number): void {
    this.wall += byMs;
  }
}

/** The real clocks of this process, with a wall clock offset that the test sets. */
export class ShiftedClocks implements Clocks {
  aheadMs = 0;

  wallMs(): number {
    return Date.now() + this.aheadMs;
  }

  monotonicMs(): number {
    return performance.now();
  }
}
