// Waits for the backlog to drain at the end of a run.
import type { MeshHttp } from "../support/mesh-http.js";
import { waitFor } from "../support/wait-for.js";

/** At least one task must finish within this time. */
const PROGRESS_MS = 120_000;
const SAY_MS = 5_000;
/** Maximum Redis lag in entries. A Redis that is being rebuilt reports stale counts. */
const MAX_BEHIND = 1_000;

/**
 * Resolves when no task is waiting or running. It requires only steady progress, because the machine may still
 * have to run a hundred thousand handlers.
 * @param say receives the number of remaining tasks every few seconds
 * @throws Error if the number stops falling
 */
export async function workedOff(http: MeshHttp, say: (line: string) => void): Promise<void> {
  let saidAtMs = performance.now();
  let least = Number.POSITIVE_INFINITY;
  const fewer = async (): Promise<number> => {
    const { counts, commitIndex, redisAppliedIndex } = await http.cluster();
    const { pending = 0, running = 0, scheduled = 0 } = counts ?? {};
    const left = pending + running + scheduled;
    const behind = commitIndex - redisAppliedIndex;
    if (counts !== null && left < least && behind <= (left > 0 ? MAX_BEHIND : 0)) return left;
    const states = `${pending} pending, ${running} running, ${scheduled} scheduled`;
    throw new Error(`${states}, and Redis ${behind} entries behind`);
  };
  while (least > 0) {
    least = await waitFor(`fewer than ${least} tasks are left`, fewer, PROGRESS_MS);
    if (performance.now() - saidAtMs < SAY_MS) continue;
    say(`${least} tasks are left`);
    saidAtMs = performance.now();
  }
}
