// The clock and timers of the step runtime. They are captured at load time, because a test's fake timers
// replace them.
import { setMaxListeners } from "node:events";
import { performance } from "node:perf_hooks";
import timers from "node:timers";
import { startTimeout, type Timers } from "./builtins.js";

/** Longer timers are unreferenced, so that a suspended run does not keep a stopped worker's process alive. */
const MAX_REF_TIMER_MS = 15_000;

const { setTimeout, clearTimeout } = timers;
export const { setImmediate } = timers;
export const monotonicMs = performance.now.bind(performance);

const REAL_TIMERS: Timers = {
  setTimeout: (fire, delayMs) => {
    const timer = setTimeout(fire, delayMs);
    return delayMs > MAX_REF_TIMER_MS ? timer.unref() : timer;
  },
  clearTimeout,
};

/** `startTimeout` on the real clock. */
export function startTimer(delayMs: number, fire: () => void): () => void {
  return startTimeout(Math.ceil(delayMs), fire, REAL_TIMERS);
}

/** Resolves after the delay, or when the signal is aborted. */
export function pause(delayMs: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const finish = (): void => {
      stopTimer();
      signal.removeEventListener("abort", finish);
      resolve();
    };
    const stopTimer = startTimer(signal.aborted ? 0 : delayMs, finish);
    setMaxListeners(0, signal);
    signal.addEventListener("abort", finish);
  });
}
