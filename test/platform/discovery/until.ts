// Waits for a condition instead of a fixed time.
import { setTimeout as pause } from "node:timers/promises";

const STEP_MS = 10;
const GIVE_UP_MS = 20_000;

/** Resolves once the condition holds, or throws after a timeout. */
export async function until(condition: () => boolean | Promise<boolean>): Promise<void> {
  const end = performance.now() + GIVE_UP_MS;
  while (!(await condition())) {
    if (performance.now() > end)
      throw new Error(`condition not met within ${GIVE_UP_MS} ms: ${String(condition)}`);
    await pause(STEP_MS);
  }
}
