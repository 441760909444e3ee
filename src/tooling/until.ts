// Polls for a condition with a timeout, tolerating transient errors from the mesh.
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "./exit.js";

const POLL_MS = 50;
const TIMEOUT_MS = 60_000;

export interface UntilOptions {
  readonly signal: AbortSignal;
  readonly timeoutMs?: number;
}

/**
 * Calls `check` until it returns something other than undefined.
 *
 * @param condition completes the message "timed out waiting until …"
 * @throws ExitError on timeout, with the error of the last `check`, if any
 */
export async function until<T>(
  condition: string,
  check: () => Promise<T | undefined>,
  { signal, timeoutMs = TIMEOUT_MS }: UntilOptions,
): Promise<T> {
  const deadlineMs = performance.now() + timeoutMs;
  let lastError: string;
  for (;;) {
    try {
      const result = await check();
      if (result !== undefined) return result;
      lastError = "";
    } catch (error) {
      // Calls can fail during fault injection. Any other error is a bug.
      if (!(error instanceof ExitError)) throw error;
      lastError = ` (${error.exitLine})`;
    }
    if (performance.now() > deadlineMs) {
      throw new ExitError(
        `timed out after ${timeoutMs / 1_000} s waiting until ${condition}${lastError}`,
      );
    }
    await sleep(POLL_MS, undefined, { signal });
  }
}
