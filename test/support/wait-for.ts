// Polls for a condition. Fixed sleeps make tests slow when they pass and flaky on a busy machine.
import { setTimeout as sleep } from "node:timers/promises";

/** A slow probe is repeated less often. It would otherwise starve a mesh that shares its thread. */
const PAUSE = { minMs: 20, maxMs: 500, probeFactor: 2 };
const TIMEOUT_MS = 30_000;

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
  const deadline = Date.now() + timeoutMs;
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
    if (Date.now() > deadline) {
      throw new Error(`timed out after ${timeoutMs} ms waiting until: ${description}`, {
        cause: failure,
      });
    }
    const pauseMs = (performance.now() - startMs) * PAUSE.probeFactor;
    await sleep(Math.min(PAUSE.maxMs, Math.max(PAUSE.minMs, pauseMs)));
  }
}
