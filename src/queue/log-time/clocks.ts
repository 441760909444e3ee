// The wall clock and the monotonic clock, injected so that tests can control them.

export interface Clocks {
  /**
   * Milliseconds since the epoch. It can be wrong, be set in either direction, or jump after a system sleep.
   */
  wallMs(): number;
  /** Milliseconds since an arbitrary point. It never jumps, but may pause during a system sleep. */
  monotonicMs(): number;
}

export const PROCESS_CLOCKS: Clocks = {
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
};

// Log time can run slightly faster than a timer and can jump after a system sleep, so timer waits are capped.

/** The longest delay in noticing a jump of log time. It is well below the limit of a Node.js timer. */
const MAX_WAIT_MS = 10_000;

/**
 * The timer delay for a point in log time. It is at most ten seconds, so the caller must check the clock again
 * when the timer fires.
 * @param atMs milliseconds since the epoch
 * @param minMs the minimum delay
 */
export function timerDelayMs(atMs: number, nowMs: number, minMs = 0): number {
  return Math.min(Math.max(minMs, atMs - nowMs), MAX_WAIT_MS);
}
