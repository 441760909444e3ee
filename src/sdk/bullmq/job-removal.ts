// Removes jobs: one with its children, those in a state, or the whole queue.
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { Change, Condition } from "../../gen/mesh/v1/transaction.js";
import {
  deleteTask,
  edit,
  exists,
  hasTaskIn,
  inState,
  not,
  report,
  stopWhen,
  when,
  write,
} from "./changes.js";
import { releaseClaim } from "./deduplication.js";
import { childrenOf, unprocessedChildren } from "./dependencies.js";
import { ownedByScheduler } from "./errors.js";
import { isFinished, type Job, jobJsonOf, stateOf, VISIBLE_STATES } from "./job-format.js";
import { isUnchanged } from "./job-updates.js";
import { rangeOf } from "./listing.js";
import type { MeshQueue } from "./mesh-queue.js";
import { isOwnVariable } from "./names.js";
import { OWNER_KEYS } from "./owner.js";
import { forgetQueue, leaveSharedQueue } from "./queue-settings.js";
import { isNextIteration } from "./schedulers.js";
import { hasCode } from "./session.js";
import { listUnlisted } from "./unlisted-tasks.js";

const ALL_STATES = [...VISIBLE_STATES, TaskState.PARKED, TaskState.CANCELLED];

/** The transaction that removes a job and its descendants. */
class Removal {
  readonly conditions: Condition[] = [];
  changes: Change[] = [];
  /** Whether one of the jobs is active, and so cannot be removed. */
  isLocked = false;

  /** @param isUnprocessedOnly leaves the children that are active or have finished */
  constructor(readonly isUnprocessedOnly: boolean) {}

  async addJob(queue: MeshQueue, job: Job, withChildren: boolean): Promise<void> {
    const ref = queue.taskRef(job.task.id);
    this.conditions.push(isUnchanged(queue, job));
    const isActive = job.state === TaskState.RUNNING;
    if (this.isUnprocessedOnly && (isActive || job.state === TaskState.DEAD)) return;
    this.isLocked ||= isActive;
    if (job.blocks) this.changes.push(edit(ref, { detaches: true }));
    if (withChildren) await this.addChildren(queue, job);
    const state = stateOf(job);
    const removed = (prev: string): Change =>
      queue.publish({ event: "removed", jobId: job.id, prev });
    let event = removed(state === "waiting" ? "wait" : state);
    // The removal of its last child wakes a waiting parent.
    if (state === "waiting-children")
      event = when([], stopWhen([not(exists(inState(ref, job.state)))], removed("wait")), event);
    this.changes.push(
      event,
      ...releaseClaim(queue, job),
      deleteTask(job.blockers > 0 ? ref : inState(ref, job.state)),
    );
  }

  async addChildren(queue: MeshQueue, job: Job): Promise<void> {
    if (job.task.children === undefined && job.envelope.v !== undefined) return;
    const ref = queue.taskRef(job.task.id);
    const outcomes = this.isUnprocessedOnly ? [] : (["processed", "ignored", "failed"] as const);
    const finished = (
      await Promise.all(outcomes.map((outcome) => childrenOf(queue, ref, outcome)))
    ).flat();
    const found = finished.map(async ([jobKey]) => {
      const { prefix, queueName, id } = queue.parseJobKey(jobKey);
      const childQueue = queue.sibling(queueName, prefix);
      return [childQueue, await childQueue.findJob(id)] as const;
    });
    const children = await Promise.all([Promise.all(found), unprocessedChildren(queue, ref)]);
    for (const [childQueue, child] of children.flat())
      if (child !== undefined) await this.addJob(childQueue, child, true);
  }
}

/** Returns false if the job or one of the children to remove is active. */
export async function removeJob(
  queue: MeshQueue,
  jobId: string,
  withChildren: boolean,
): Promise<boolean> {
  for (;;) {
    const job = await queue.findJob(jobId);
    if (job === undefined) return true;
    if (await isNextIteration(queue, job)) throw ownedByScheduler(jobId);
    const removal = new Removal(false);
    await removal.addJob(queue, job, withChildren);
    if (removal.isLocked) return false;
    if ((await queue.transact(removal.changes, { conditions: removal.conditions })).applied)
      return true;
  }
}

export async function removeUnprocessedChildren(queue: MeshQueue, jobId: string): Promise<void> {
  for (let isApplied = false; !isApplied;) {
    const job = await queue.findJob(jobId);
    if (job === undefined) return;
    const removal = new Removal(true);
    await removal.addChildren(queue, job);
    isApplied = (await queue.transact(removal.changes, { conditions: removal.conditions })).applied;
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
