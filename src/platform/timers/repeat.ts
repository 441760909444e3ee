// Periodic work. Waking an idle process costs more than most periodic checks do, so a node runs them all from
// one timer.

/** The default Raft tick, at which a node wakes up anyway. */
const SHARED_INTERVAL_MS = 50;

export type StopRepeating = () => void;

interface Job {
  readonly run: () => void;
  /** The interval, in beats of the shared timer. */
  readonly beats: number;
}

const sharedJobs = new Set<Job>();
let sharedTimer: NodeJS.Timeout | undefined;
let isSharing = false;
let lastBeat = 0;

/** Makes later calls of `repeat` share a timer. A process without Raft would only wake up more often. */
export function shareWakeUps(): void {
  isSharing = true;
}

/** Like `setInterval`, but the first run on the shared timer may come at any time within the interval. */
export function repeat(run: () => void, intervalMs: number): StopRepeating {
  if (!isSharing || intervalMs % SHARED_INTERVAL_MS !== 0) {
    const timer = setInterval(run, intervalMs);
    return () => clearInterval(timer);
  }
  const job: Job = { run, beats: intervalMs / SHARED_INTERVAL_MS };
  if (sharedJobs.size === 0) {
    lastBeat = currentBeat();
    sharedTimer = setInterval(runDueJobs, SHARED_INTERVAL_MS);
  }
  sharedJobs.add(job);
  return () => {
    sharedJobs.delete(job);
    if (sharedJobs.size === 0) clearInterval(sharedTimer);
  };
}

/** Derived from the time instead of the calls, so that the delays of a busy process do not add up. */
function currentBeat(): number {
  return Math.round(performance.now() / SHARED_INTERVAL_MS);
}

/** Jobs run at the multiples of their intervals, so that their messages and the replies share wake-ups too. */
function runDueJobs(): void {
  const previous = lastBeat;
  lastBeat = Math.max(previous + 1, currentBeat());
  for (const { run, beats } of sharedJobs)
    if (Math.floor(lastBeat / beats) > Math.floor(previous / beats)) run();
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
