// Waits for the backlog to drain at the end of a run.
import type { MeshHttp } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";

/** At least one task must finish within this time. */
const PROGRESS_MS = 120_000;
const LOG_EVERY_MS = 5_000;
/** Maximum Redis lag in entries. A Redis that is being rebuilt reports stale counts. */
const MAX_LAG = 1_000;

/**
 * Resolves when no task is waiting or running. It requires only steady progress, because the machine may still
 * have to run a hundred thousand handlers.
 * @param log receives the number of remaining tasks every few seconds
 * @throws Error if the number stops falling
 */
export async function waitForBacklog(http: MeshHttp, log: (line: string) => void): Promise<void> {
  let loggedAtMs = performance.now();
  let lowestCount = Number.POSITIVE_INFINITY;
  const checkProgress = async (): Promise<number> => {
    const { counts, commitIndex, redisAppliedIndex } = await http.cluster();
    const { pending = 0, running = 0, scheduled = 0 } = counts ?? {};
    const remaining = pending + running + scheduled;
    const lag = commitIndex - redisAppliedIndex;
    if (counts !== null && remaining < lowestCount && lag <= (remaining > 0 ? MAX_LAG : 0))
      return remaining;
    const states = `${pending} pending, ${running} running, ${scheduled} scheduled`;
    throw new Error(`${states}, and Redis ${lag} entries behind`);
  };
  while (lowestCount > 0) {
    lowestCount = await waitFor(
      `fewer than ${lowestCount} tasks are left`,
      checkProgress,
      PROGRESS_MS,
    );
    if (performance.now() - loggedAtMs < LOG_EVERY_MS) continue;
    log(`${lowestCount} tasks are left`);
    loggedAtMs = performance.now();
  }
}
