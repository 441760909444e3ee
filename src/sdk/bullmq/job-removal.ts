// Removes a job with its children.
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, Condition, TaskRef } from "../../gen/mesh/v1/transaction.js";
import { deleteTask, edit, exists, inState, not, stopWhen, when } from "./changes.js";
import { releaseClaim } from "./deduplication.js";
import { childrenOf, unprocessedChildren } from "./dependencies.js";
import { ownedByScheduler } from "./errors.js";
import { type Job, stateOf } from "./job-format.js";
import { isUnchanged } from "./job-updates.js";
import type { MeshQueue } from "./mesh-queue.js";
import { isNextIteration } from "./schedulers.js";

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
    const mayHaveChildren = job.task.children !== undefined || job.envelope.v === undefined;
    if (withChildren && mayHaveChildren) await this.addChildren(queue, ref);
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

  async addChildren(queue: MeshQueue, ref: TaskRef): Promise<void> {
    const outcomes = this.isUnprocessedOnly ? [] : (["processed", "ignored", "failed"] as const);
    const [unprocessed, ...finished] = await Promise.all([
      unprocessedChildren(queue, ref),
      ...outcomes.map((outcome) => childrenOf(queue, ref, outcome)),
    ]);
    const found = finished.flat().map(async ([jobKey]) => {
      const { prefix, queueName, id } = queue.parseJobKey(jobKey);
      const childQueue = queue.sibling(queueName, prefix);
      return [childQueue, await childQueue.findJob(id)] as const;
    });
    for (const [childQueue, child] of [...(await Promise.all(found)), ...unprocessed])
      if (child !== undefined) await this.addJob(childQueue, child, true);
  }
}

/**
 * The conditions for removing a job unread: it has a stamp (see `stampOf`) and no relatives. A child may take its
 * parent with it, which may have a deduplication ID.
 */
export function isPlain(ref: TaskRef): Condition[] {
  return [not(exists(ref, { related: true })), exists(ref, { maxStamp: Number.MAX_SAFE_INTEGER })];
}

/** Removes a job without reading it. Returns false if it is active, or not plain. */
async function removeUnread(queue: MeshQueue, jobId: string): Promise<boolean> {
  const ref = queue.jobRef(jobId);
  const { PENDING, DELAYED, COMPLETED, DEAD } = TaskState;
  const removed = (prev: string): Change => queue.publish({ event: "removed", jobId, prev });
  const event = when(
    [],
    stopWhen([exists(inState(ref, COMPLETED))], removed("completed")),
    stopWhen([exists(inState(ref, DEAD))], removed("failed")),
    stopWhen([exists(inState(ref, DELAYED))], removed("delayed")),
    stopWhen([exists(ref, { ranked: true })], removed("prioritized")),
    removed("wait"),
  );
  const removable = inState(ref, PENDING, DELAYED, COMPLETED, DEAD);
  const conditions = [...isPlain(ref), exists(removable)];
  const { applied, found } = await queue.transact([event, deleteTask(ref)], { conditions });
  return applied || found[0]?.state === TaskState.UNSPECIFIED;
}

/**
 * Returns false if the job or one of the children to remove is active. A job that needs no read can overtake the
 * removal of one that does, but no other job depends on it.
 */
export async function removeJob(
  queue: MeshQueue,
  jobId: string,
  withChildren: boolean,
): Promise<boolean> {
  if (await removeUnread(queue, jobId)) return true;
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
    const removal = new Removal(true);
    await removal.addChildren(queue, queue.jobRef(jobId));
    if (removal.changes.length === 0) return;
    isApplied = (await queue.transact(removal.changes, { conditions: removal.conditions })).applied;
  }
}
