// Periodic work. Waking an idle process costs more than most periodic checks do, so a node runs them all from
// one timer.

/** The default Raft tick, at which a node wakes up anyway. */
const SHARED_INTERVAL_MS = 50;

export type StopRepeating = () => void;

interface Job {
  readonly run: () => void;
  readonly intervalMs: number;
  ranAtMs: number;
}

const sharedJobs = new Set<Job>();
let sharedTimer: NodeJS.Timeout | undefined;
let isSharing = false;

/** Makes later calls of `repeat` share a timer. A process without Raft would only wake up more often. */
export function shareWakeUps(): void {
  isSharing = true;
}

/** Like `setInterval`, but a run on the shared timer may be up to 25 ms early or late. */
export function repeat(run: () => void, intervalMs: number): StopRepeating {
  if (!isSharing || intervalMs % SHARED_INTERVAL_MS !== 0) {
    const timer = setInterval(run, intervalMs);
    return () => clearInterval(timer);
  }
  const job: Job = { run, intervalMs, ranAtMs: performance.now() };
  if (sharedJobs.size === 0) sharedTimer = setInterval(runDueJobs, SHARED_INTERVAL_MS);
  sharedJobs.add(job);
  return () => {
    sharedJobs.delete(job);
    if (sharedJobs.size === 0) clearInterval(sharedTimer);
  };
}

/** Compares times instead of counting calls, so that the delays of a busy process do not add up. */
function runDueJobs(): void {
  const nowMs = performance.now();
  for (const job of sharedJobs) {
    if (nowMs - job.ranAtMs < job.intervalMs - SHARED_INTERVAL_MS / 2) continue;
    job.ranAtMs = nowMs;
    job.run();
  }
}

const commonTimers = new Map<
  number,
  { readonly timer: NodeJS.Timeout; readonly jobs: Set<{ run(): void }> }
>();

/** Like `setInterval`, but all jobs with the same interval run in one callback. The first run may be early. */
export function repeatTogether(run: () => void, intervalMs: number): StopRepeating {
  const job = { run };
  const { timer, jobs } = commonTimers.get(intervalMs) ?? {
    jobs: new Set<typeof job>(),
    timer: setInterval((): void => jobs.forEach((one) => one.run()), intervalMs),
  };
  commonTimers.set(intervalMs, { timer, jobs: jobs.add(job) });
  return () => {
    if (!jobs.delete(job) || jobs.size > 0) return;
    clearInterval(timer);
    commonTimers.delete(intervalMs);
  };
}
