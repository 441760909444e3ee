// Polls for a condition. Fixed sleeps make tests slow when they pass and flaky on a busy machine.
import { setTimeout as sleep } from "node:timers/promises";

const PAUSE = { minMs: 20, maxMs: 500, factor: 2 };
/** A long wait polls less often, so that it leaves the CPU to other test files. */
const LONG_WAIT = { share: 0.12, maxPauseMs: 300 };
/** Only a guard against hangs. */
const TIMEOUT_MS = 60_000;

/** A probe's result while the condition does not hold. */
export type NotYet = false | undefined;

/**
 * Calls `probe` until it returns something other than false or undefined, and returns that.
 * @param description describes the condition in the timeout error
 * @throws Error with the probe's last failure as its cause
 */
export async function waitFor<T>(
  description: string,
  probe: () => T | NotYet | Promise<T | NotYet>,
  timeoutMs = TIMEOUT_MS,
): Promise<T> {
  // The system time jumps when a machine resumes, and tests can fake `performance.now`.
  const deadlineS = process.uptime() + timeoutMs / 1_000;
  const firstMs = performance.now();
  let failure: unknown;
  for (;;) {
    const startMs = performance.now();
    try {
      const result = await probe();
      if (result !== false && result !== undefined) return result;
      failure = undefined;
    } catch (error) {
      failure = error;
    }
    if (process.uptime() > deadlineS) {
      throw new Error(`timed out after ${timeoutMs} ms waiting until: ${description}`, {
        cause: failure,
      });
    }
    await pauseAfter(
      startMs,
      Math.min(LONG_WAIT.maxPauseMs, (startMs - firstMs) * LONG_WAIT.share),
    );
  }
}

/** Pauses longer after slow work. Repeating it immediately would starve a mesh that shares this thread. */
export function pauseAfter(startMs: number, minMs = 0): Promise<void> {
  const pauseMs = (performance.now() - startMs) * PAUSE.factor;
  return sleep(Math.min(PAUSE.maxMs, Math.max(PAUSE.minMs, minMs, pauseMs)));
}
