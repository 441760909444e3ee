// The clock and timers of the step runtime. They are captured now, because a test's fake timers replace them.
import { performance } from "node:perf_hooks";
import timers from "node:timers";

const MAX_TIMER_MS = 2_147_483_647;
/** A suspended run must not keep the process of a stopped worker alive for longer. */
const KEEPS_PROCESS_MS = 15_000;

const { setTimeout, clearTimeout } = timers;
export const { setImmediate } = timers;
export const monotonicMs = performance.now.bind(performance);

/** Fires after at most 24 days, so check the time again. Returns the function that stops the timer. */
export function startTimer(delayMs: number, fire: () => void): () => void {
  const timer = setTimeout(fire, Math.min(MAX_TIMER_MS, Math.ceil(delayMs)));
  if (delayMs > KEEPS_PROCESS_MS) timer.unref();
  return () => clearTimeout(timer);
}
