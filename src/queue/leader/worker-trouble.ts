// Workers that own tasks but may not be making progress: silent ones, and stuck ones.
import type { Reason } from "../../gen/mesh/v1/task_why.js";
import type { AssignmentTable } from "../state/assignment-table.js";
import { isRestarting } from "../why/node-reasons.js";
import { reason } from "../why/reason.js";
import { LEASE_MARGIN, type WorkerDirectory } from "./worker-directory.js";

export interface WorkerSources {
  readonly workers: Pick<WorkerDirectory, "get" | "silentForMs">;
  readonly table: Pick<AssignmentTable, "ofNode">;
  /** The leader's monotonic clock. */
  readonly nowMs: number;
}

/** Maximum time until a silent worker's tasks are released. Undefined if it is responsive or owns none. */
export function releaseInMs(
  id: string,
  { workers, table, nowMs }: WorkerSources,
): number | undefined {
  const worker = workers.get(id);
  const [oldest] = table.ofNode(id);
  if (oldest === undefined || (worker?.connected === true && !worker.silent)) return undefined;
  const leaseMs = oldest.leaseMs ?? worker?.leaseMs ?? 0;
  return Math.max(0, Math.ceil(leaseMs * (1 + LEASE_MARGIN) - workers.silentForMs(id, nowMs)));
}

/** What is wrong with the worker of a running task, if anything. */
export function ownerReasons(id: string, type: string, sources: WorkerSources): Reason[] {
  const leftMs = releaseInMs(id, sources);
  if (leftMs !== undefined) {
    const message =
      `${id} is not responding but may still be running the task; unless it recovers, ` +
      `the task is released within ${Math.max(1, Math.ceil(leftMs / 1_000))} s`;
    return [reason("worker_silent", message)];
  }
  const hello = sources.workers.get(id)?.hello;
  if (hello === undefined || !hello.heldTypes.includes(type) || isRestarting(hello)) return [];
  return [reason("worker_stuck", `${id} is stuck: ${hello.handlerTrouble}`)];
}
