// Limits the CPU time of processes as a container's quota does: they run for a part of each period.
import { setTimeout as sleep } from "node:timers/promises";
import { killQuietly } from "../../src/tooling/processes.js";

/** @returns a function that lifts the limit */
export function throttle(pids: readonly number[], runMs: number, periodMs: number) {
  const stopped = new AbortController();
  const done = (async () => {
    while (!stopped.signal.aborted) {
      for (const pid of pids) killQuietly(pid, "SIGSTOP");
      await sleep(periodMs - runMs);
      for (const pid of pids) killQuietly(pid, "SIGCONT");
      await sleep(runMs);
    }
  })();
  return () => {
    stopped.abort();
    return done;
  };
}
