// A task that was submitted with a job's type, such as over HTTP or by a schedule, runs like any job. It is put on
// BullMQ's lists when it starts, or when a call first needs it there.
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import type { TaskRef } from "../../gen/mesh/v1/transaction.js";
import type { Job } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { convertJob } from "./old-format.js";

const { PENDING, SCHEDULED, COMPLETED, DEAD, CANCELLED } = TaskStatus;
/** Covers the error of the estimate of the mesh's clock, and submissions that are still in flight. */
const CLOCK_MARGIN_MS = 10_000;
/** Jobs submitted before this time are listed. A queue that native tasks share must not be searched whole every time. */
const LISTED_BEFORE_MS = new WeakMap<MeshQueue, number>();

/** Runs a count or a list, and repeats it if some waiting jobs may not have been listed. */
export async function withAllListed<T>(queue: MeshQueue, read: () => Promise<T>): Promise<T> {
  const startMs = Math.floor(queue.session.clock.meshTimeOf(Date.now()));
  const listing = listUnlisted(queue, [SCHEDULED, PENDING], LISTED_BEFORE_MS.get(queue));
  const [result, hadUnlisted] = await Promise.all([read(), listing]);
  LISTED_BEFORE_MS.set(queue, startMs - CLOCK_MARGIN_MS);
  return hadUnlisted ? read() : result;
}

/** Reads a job in order to change it, which needs a listed task. */
export async function findListedJob(
  queue: MeshQueue,
  selector: string | TaskRef,
): Promise<Job | undefined> {
  const job = await queue.findJob(selector);
  if (job === undefined || job.externalId !== undefined) return job;
  await convertJob(queue, job);
  return queue.findJob(selector);
}

export async function countUnlisted(queue: MeshQueue, status: TaskStatus): Promise<number> {
  return (await queue.query({ kind: { $case: "unlisted", value: status } })).count;
}

/**
 * Returns false if the queue had no unlisted task.
 * @param statuses in the order in which a task passes through them, so that one that moves is still found
 */
export async function listUnlisted(
  queue: MeshQueue,
  statuses: readonly TaskStatus[] = [SCHEDULED, PENDING, COMPLETED, DEAD, CANCELLED],
  fromMs?: number,
): Promise<boolean> {
  const counts = await Promise.all(statuses.map((status) => countUnlisted(queue, status)));
  if (counts.every((count) => count === 0)) return false;
  for (const status of statuses) await listInStatus(queue, status, fromMs);
  return true;
}

async function listInStatus(queue: MeshQueue, status: TaskStatus, fromMs?: number): Promise<void> {
  const fields = { queues: [queue.meshName], types: [queue.taskType], statuses: [status], fromMs };
  const request = {
    ...ListTasksRequest.decode(new Uint8Array()),
    filter: { ...TaskFilter.decode(new Uint8Array()), ...fields },
    order: TaskOrder.OLDEST,
    limit: TRANSACTION_LIMITS.queries,
    linearizable: true,
  };
  // The count includes the tasks of other applications, so it may never reach 0.
  while ((await countUnlisted(queue, status)) > 0) {
    const { tasks, nextCursor } = await queue.session.call("listTasks", request);
    // A task that cannot be decrypted must not keep the others from being listed.
    const unlisted = tasks.filter((task) => (task.externalId ?? task.unopened) === undefined);
    await Promise.all(unlisted.map(({ id }) => findListedJob(queue, queue.taskRef(id))));
    if (nextCursor === "") return;
    request.cursor = nextCursor;
  }
}
