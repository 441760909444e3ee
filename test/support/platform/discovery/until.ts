// Waits for a condition instead of a fixed time.
import { setTimeout as sleep } from "node:timers/promises";

const POLL_INTERVAL_MS = 10;
const TIMEOUT_MS = 20_000;

/** Resolves once the condition holds, or throws after a timeout. */
export async function until(condition: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + TIMEOUT_MS;
  while (!(await condition())) {
    if (performance.now() > deadline)
      throw new Error(`condition not met within ${TIMEOUT_MS} ms: ${String(condition)}`);
    await sleep(POLL_INTERVAL_MS);
  }
}
