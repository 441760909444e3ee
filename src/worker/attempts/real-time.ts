// The clock and timers of the step runtime. They are captured at load time, because a test's fake timers
// replace them.
import { performance } from "node:perf_hooks";
import timers from "node:timers";
import { startTimeout, type Timers } from "./builtins.js";
import { observeTimers } from "./steps/timer-hook.js";

/** Longer timers are unreferenced, so that a suspended run does not keep a stopped worker's process alive. */
const MAX_REF_TIMER_MS = 15_000;

const { setTimeout, clearTimeout } = timers;
export const { setImmediate } = timers;
export const monotonicMs = performance.now.bind(performance);

const REAL_TIMERS: Timers = {
  setTimeout: (fire, delayMs) => {
    const timer = observeTimers(undefined, () => setTimeout(fire, delayMs));
    return delayMs > MAX_REF_TIMER_MS ? timer.unref() : timer;
  },
  clearTimeout,
};

/** `startTimeout` on the real clock. */
export function startTimer(delayMs: number, fire: () => void): () => void {
  return startTimeout(Math.ceil(delayMs), fire, REAL_TIMERS);
}
