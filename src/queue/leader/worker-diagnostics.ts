// Explains why a running task may not be making progress: its worker is unresponsive or stuck.
import type { Reason } from "../../gen/mesh/v1/task_why.js";
import { isTypeOnHold } from "../balancing/policy.js";
import { isRestarting } from "../why/node-reasons.js";
import { reason } from "../why/reason.js";
import type { RunningAttempts } from "./running-attempts.js";
import type { WorkerDirectory } from "./worker-directory.js";

export interface WorkerSources {
  readonly workers: Pick<WorkerDirectory, "get">;
  readonly attempts: Pick<RunningAttempts, "releaseInMs">;
  /** The leader's monotonic clock. */
  readonly nowMs: number;
}

/** Describes any problem with the worker of a running task. */
export function workerWaitReasons(id: string, type: string, sources: WorkerSources): Reason[] {
  const remainingMs = sources.attempts.releaseInMs(id, sources.nowMs);
  if (remainingMs !== undefined) {
    const message =
      `${id} is not responding but may still be running the task; unless it recovers, ` +
      `the task is released within ${Math.max(1, Math.ceil(remainingMs / 1_000))} s`;
    return [reason("worker_silent", message)];
  }
  const hello = sources.workers.get(id)?.hello;
  if (hello === undefined || !isTypeOnHold(hello, type) || isRestarting(hello)) return [];
  return [reason("worker_stuck", `${id} is stuck: ${hello.handlerTrouble}`)];
}
