// Changes jobs that this process does not have to be running. Most changes read the job, and apply only if it is
// still as it was read.
import type { JobProgress, RetryOptions } from "bullmq";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, Condition, Report, TaskRef } from "../../gen/mesh/v1/transaction.js";
import {
  atEnd,
  atTime,
  cappedMs,
  edit,
  exists,
  inState,
  pushedBack,
  report,
  variableRef,
  write,
} from "./changes.js";
import { missingJob, missingParent, notInState } from "./errors.js";
import {
  attemptsOf,
  CHANGES_PREFIX,
  checkDataSize,
  encodeEnvelope,
  type Job,
  jsonOf,
  parentOf,
  priorityOf,
  stateOf,
  writeChanges,
} from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { isEnabled } from "./options.js";
import { findListedJob } from "./unlisted-tasks.js";
import { attemptScope } from "./writer-scopes.js";

export function isUnchanged(queue: MeshQueue, { task, revision }: Job): Condition {
  return exists(queue.taskRef(task.id), { revision });
}

/**
 * @param command BullMQ's name for the call, which ends its error messages
 * @param plan returns the changes for the job as it is now
 */
async function changeJob(
  queue: MeshQueue,
  jobId: string,
  command: string,
  plan: (job: Job, ref: TaskRef) => Change[] | Promise<Change[]>,
): Promise<void> {
  for (let isApplied = false; !isApplied;) {
    const job = await findListedJob(queue, jobId);
    if (job === undefined)
      throw command === "promote"
        ? notInState(jobId, "delayed", command)
        : missingJob(jobId, command);
    const changes = await plan(job, { ...queue.taskRef(job.task.id), states: [job.state] });
    const conditions = [isUnchanged(queue, job)];
    isApplied = (await queue.transact(changes, { conditions }, { scope: queue.callerScope }))
      .applied;
  }
}

/** Applies changes that do not depend on the job's state. A job's own worker waits out an outage. */
async function writeToJob(
  queue: MeshQueue,
  jobId: string,
  command: string,
  changesOf: (ref: TaskRef) => Change[],
): Promise<Report[]> {
  const held = queue.held.get(jobId);
  const ref = held === undefined ? queue.jobRef(jobId) : queue.taskRef(held.job.task.id);
  const { applied, reports } = await queue.transact(
    changesOf(ref),
    { conditions: [exists(ref)] },
    held === undefined
      ? { scope: queue.callerScope }
      : { isPatient: true, scope: attemptScope(held.attempt.assignment, held.consumer.scope) },
  );
  if (!applied) throw missingJob(jobId, command);
  return reports;
}

/** A job that is not active is read, because a variable would keep the old data, and native handlers would get that. */
export async function updateData(queue: MeshQueue, jobId: string, data: unknown): Promise<void> {
  const json = jsonOf(data) ?? "{}";
  checkDataSize(`the job "${jobId}"`, json);
  const override = (ref: TaskRef): Change[] => [
    write(variableRef(ref, `${CHANGES_PREFIX}data`), { $case: "text", value: json }),
  ];
  if (queue.held.has(jobId)) await writeToJob(queue, jobId, "updateData", override);
  else
    await changeJob(queue, jobId, "updateData", ({ state, envelope }, ref) =>
      state === TaskState.RUNNING
        ? override(ref)
        : [
            edit(ref, { data: encodeEnvelope(envelope, json) }),
            ...writeChanges(ref, { data: undefined }),
          ],
    );
}

/** Stores the last value, and publishes all. Each is JSON text, or empty for undefined. */
export async function updateProgress(
  queue: MeshQueue,
  jobId: string,
  values: readonly string[],
): Promise<void> {
  const last = values.at(-1);
  const progress = last ? (JSON.parse(last) as JobProgress) : undefined;
  if (progress !== undefined) queue.held.get(jobId)?.showProgress(progress);
  const events = values.map((data) => ({ event: "progress", jobId, data: data || "null" }));
  await writeToJob(queue, jobId, "updateProgress", (ref) => [
    ...writeChanges(ref, { progress }),
    queue.publish(...events),
  ]);
}

export function changeDelay(
  queue: MeshQueue,
  jobId: string,
  fromMs: number,
  delay: number,
): Promise<void> {
  const dueAtMs = fromMs + cappedMs(delay);
  return changeJob(queue, jobId, "changeDelay", ({ state }, ref) => {
    if (state !== TaskState.DELAYED) throw notInState(jobId, "delayed", "changeDelay");
    return [
      edit(ref, { placement: atTime(queue.session.clock.meshTimeOf(dueAtMs)) }),
      ...writeChanges(ref, { delay }),
      queue.publish({ event: "delayed", jobId, delay: dueAtMs }),
    ];
  });
}

export function promote(queue: MeshQueue, jobId: string): Promise<void> {
  return changeJob(queue, jobId, "promote", (job, ref) => {
    if (job.state !== TaskState.DELAYED) throw notInState(jobId, "delayed", "promote");
    return moveToWait(queue, job, ref, priorityOf(job), false);
  });
}

export async function changePriority(
  queue: MeshQueue,
  jobId: string,
  priority: number,
  isLifo: boolean,
): Promise<void> {
  const rank = queue.session.rankOf(priority);
  const placement = isLifo ? pushedBack(jobId, priority) : atEnd(false);
  const change = (): Promise<Report[]> =>
    writeToJob(queue, jobId, "changePriority", (ref) => [
      edit(ref, { rank }),
      edit(inState(ref, TaskState.PENDING), { placement }),
      ...writeChanges(ref, { priority }),
      report(0, ref),
    ]);
  const [externalId] = await change();
  // Only a listed task has a rank.
  if (externalId?.value === "") await findListedJob(queue, jobId).then(change);
}

export function retryJob(
  queue: MeshQueue,
  jobId: string,
  state: "failed" | "completed",
  options: RetryOptions,
): Promise<void> {
  return changeJob(queue, jobId, "reprocessJob", (job, ref) => {
    if (stateOf(job) !== state) throw notInState(jobId, state, "reprocessJob");
    const priority = priorityOf(job);
    const isFront = isEnabled(job.envelope.opts.lifo) && priority === 0;
    return moveToWait(queue, job, ref, priority, isFront, options);
  });
}

/** Makes a delayed or finished job wait. */
export function moveToWait(
  queue: MeshQueue,
  job: Job,
  ref: TaskRef,
  priority: number,
  isFront: boolean,
  options: RetryOptions = {},
): Change[] {
  const prev = stateOf(job);
  const changes = [
    edit(ref, { placement: atEnd(isFront), rank: queue.session.rankOf(priority) }),
    queue.publish({ event: "waiting", jobId: job.id, prev }),
  ];
  if (prev === "delayed") return changes;
  const { made, started, failedReason, ...rest } = attemptsOf(job);
  const attempts = {
    ...rest,
    made: options.resetAttemptsMade === true ? 0 : made,
    started: options.resetAttemptsStarted === true ? 0 : started,
    failedReason: prev === "failed" ? undefined : failedReason,
    fence: job.task.fence,
    retriedAfter: job.task.fence,
  };
  return [...writeChanges(ref, { attempts }), ...changes];
}

/** Returns false if the job was not an unprocessed child. */
export async function removeFromParent(
  queue: MeshQueue,
  jobId: string,
  parentKey: string,
): Promise<boolean> {
  const command = "removeChildDependency";
  const { prefix, queueName, id } = queue.parseJobKey(parentKey);
  const parent = queue.sibling(queueName, prefix).findJob(id);
  let isRemoved = false;
  const removal = changeJob(queue, jobId, command, async (job, ref) => {
    if ((await parent) === undefined) throw missingParent(parentKey, command);
    const current = parentOf(job);
    isRemoved =
      job.blocks && current !== undefined && `${current.queueKey}:${current.id}` === parentKey;
    return isRemoved ? [edit(ref, { detaches: true }), ...writeChanges(ref, { parent: null })] : [];
  });
  await Promise.all([removal, parent]);
  return isRemoved;
}
