// The two clocks of a process, told apart, and given from outside so that tests can set them.

export interface Clocks {
  /** Milliseconds since the epoch. It may be wrong, be set in any direction, and jump over a sleep. */
  wallMs(): number;
  /** Milliseconds since some moment. It never jumps; while the machine sleeps it may stand. */
  monotonicMs(): number;
}

export const PROCESS_CLOCKS: Clocks = {
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
};

// Timers for moments of log time, which may go a little faster than a timer, and jump over a sleep.

/**
 * A jump of log time is noticed at most so late. Far within what a timer of Node.js holds.
 */
const MAX_WAIT_MS = 10_000;

/**
 * How long a timer is to wait for a moment: at most ten seconds, after which whoever waits looks at the
 * clock again.
 * @param atMs milliseconds since the epoch
 * @param leastMs the shortest wait
 */
export function waitUntilMs(atMs: number, nowMs: number, leastMs = 0): number {
  return Math.min(Math.max(leastMs, atMs - nowMs), MAX_WAIT_MS);
}
