// Changes or removes all the jobs in a state, or the whole queue.
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import { deleteTask, exists, hasTaskIn, inState, not, report, when, write } from "./changes.js";
import { releaseClaim } from "./deduplication.js";
import { isFinished, type Job, jobJsonOf, VISIBLE_STATES } from "./job-format.js";
import { moveToWait } from "./job-updates.js";
import { rangeOf } from "./listing.js";
import type { MeshQueue } from "./mesh-queue.js";
import { isOwnVariable } from "./names.js";
import { OWNER_KEYS } from "./owner.js";
import { forgetQueue, leaveSharedQueue } from "./queue-settings.js";
import { isNextIteration } from "./schedulers.js";
import { hasCode } from "./session.js";
import { listUnlisted } from "./unlisted-tasks.js";

const ALL_STATES = [...VISIBLE_STATES, TaskState.PARKED, TaskState.CANCELLED];

/** Moves every job in a state to waiting, one page per transaction. As in BullMQ, priorities are ignored. */
export async function moveAllToWait(
  queue: MeshQueue,
  state: TaskState,
  beforeMs?: number,
): Promise<void> {
  if (state === TaskState.DELAYED) await listUnlisted(queue, [TaskStatus.SCHEDULED]);
  for await (const page of queue.pages({ state, beforeMs })) {
    const changes = page.map((found) => {
      const job = queue.jobOf(found);
      const ref = { ...queue.taskRef(job.task.id), states: [state] };
      return when([exists(ref)], ...moveToWait(queue, job, ref, 0, false));
    });
    if (changes.length > 0) await queue.transact(changes);
  }
}

/**
 * Deletes the jobs that are still in the state in which they were read, and returns their IDs. As in BullMQ, this
 * emits no events, and also deletes a parent in the same queue that loses its last child.
 */
async function deleteJobs(queue: MeshQueue, jobs: readonly Job[]): Promise<string[]> {
  if (jobs.length === 0) return [];
  const changes = jobs.map((job, position) => {
    const ref = inState(queue.taskRef(job.task.id), job.state);
    return when(
      [exists(ref)],
      report(position),
      ...releaseClaim(queue, job),
      deleteTask(ref, true),
    );
  });
  return (await queue.transact(changes)).reports.map(({ tag }) => jobs[tag]?.id ?? "");
}

/**
 * Removes the oldest jobs of one of BullMQ's lists, one page per transaction, and returns their IDs.
 * @param untilMs the latest time at which they finished, or else were last started or added
 */
export async function removeInState(
  queue: MeshQueue,
  type: string,
  untilMs = Infinity,
  limit = Infinity,
): Promise<string[]> {
  const range = rangeOf(type);
  // Every active job is locked.
  if (range === undefined || range.state === TaskState.RUNNING) return [];
  if (range.state === TaskState.PENDING) await listUnlisted(queue, [TaskStatus.PENDING]);
  if (range.state === TaskState.DELAYED) await listUnlisted(queue, [TaskStatus.SCHEDULED]);
  const hasFinished = range.state === TaskState.COMPLETED || range.state === TaskState.DEAD;
  const beforeMs =
    hasFinished && untilMs < Infinity ? queue.session.clock.meshTimeOf(untilMs) + 1 : undefined;
  const isOld = (job: Job): boolean => {
    const { processedOn, timestamp } = jobJsonOf(job);
    return (
      isFinished(job) ||
      ((type === "prioritized" ? undefined : processedOn) ?? timestamp) <= untilMs
    );
  };
  const ids: string[] = [];
  for await (const page of queue.pages({
    ...range,
    beforeMs,
    end: limit === Infinity ? -1 : limit - 1,
  })) {
    const jobs = page.map(queue.jobOf).filter(isOld);
    const isKept = await Promise.all(jobs.map((job) => isNextIteration(queue, job)));
    const removable = jobs.filter((_, index) => isKept[index] === false);
    ids.push(...(await deleteJobs(queue, removable)));
  }
  return type === "wait" || type === "waiting" ? ids.reverse() : ids;
}

export async function drain(queue: MeshQueue, withDelayed: boolean): Promise<void> {
  for (const type of ["wait", ...(withDelayed ? ["delayed"] : []), "prioritized"])
    await removeInState(queue, type);
}

export async function clean(
  queue: MeshQueue,
  type: string,
  untilMs: number,
  limit: number,
): Promise<string[]> {
  const ids = await removeInState(queue, type, untilMs, limit);
  await queue.transact([queue.publish({ event: "cleaned", count: ids.length })]);
  return ids;
}

/** BullMQ has paused the queue. */
export async function obliterate(queue: MeshQueue, force: boolean): Promise<void> {
  await listUnlisted(queue);
  const active = await queue.count({ state: TaskState.RUNNING });
  if (active > 0 && !force) throw new Error("Cannot obliterate queue with active jobs");
  for await (const page of queue.pages({ state: TaskState.RUNNING })) {
    const cancellations = page.map(({ task }) =>
      queue.session.change("cancelTask", { id: task?.id ?? "" }).catch((error: unknown) => {
        if (!hasCode(error, "already_ended", "not_found")) throw error;
      }),
    );
    await Promise.all(cancellations);
  }
  for (const state of ALL_STATES)
    for await (const page of queue.pages({ state })) await deleteJobs(queue, page.map(queue.jobOf));
  // The queue keeps its owner while a worker could run the jobs of the next one.
  const kept = (await queue.workers()).length > 0 ? OWNER_KEYS.application[0] : undefined;
  const variables = (await queue.list(queue.variable(""))).filter(
    ({ key }) => isOwnVariable(key) && key !== kept,
  );
  while (variables.length > 0) {
    // A job that was added meanwhile needs its variables, and its number must not be used again.
    const changes = variables
      .splice(0, TRANSACTION_LIMITS.queries)
      .map(({ key }) => write(queue.variable(key)));
    await queue.transact(changes, { conditions: [not(hasTaskIn(...ALL_STATES))] });
  }
  if (!(await leaveSharedQueue(queue))) await forgetQueue(queue);
}
