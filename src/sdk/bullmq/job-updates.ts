// Changes that any client can make to a job: its data, progress, log, delay and priority, and retries.
import type { JobProgress, RetryOptions } from "bullmq";
import { VARIABLE_LIMITS } from "../../contract/input/variable-rules.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { detachChild, releaseIfReady, reopenChild } from "./dependencies.js";
import { missingJob, missingParent, notInState, unsupported } from "./errors.js";
import {
  attemptsOf,
  checkedDelay,
  meshPriorityOf,
  parentOf,
  stateOf,
  type StoredJob,
} from "./job-format.js";
import {
  changeJob,
  findTask,
  jobsOf,
  type NewChanges,
  requireJob,
  variableChanges,
} from "./jobs.js";
import { pagesInState } from "./listing.js";
import type { MeshQueue } from "./mesh-queue.js";
import { hasCode } from "./session.js";
import { draftOf, submitDraft } from "./submission.js";
import { removeTasks } from "./task-removal.js";
import type { Notice } from "./variables.js";

/** How many jobs of a bulk call are changed at a time. */
const BULK_SIZE = 100;

async function update(
  queue: MeshQueue,
  jobId: string,
  command: string,
  changes: NewChanges,
  notices: readonly Notice[] = [],
): Promise<void> {
  const held = queue.held.get(jobId);
  if (held === undefined) {
    await changeJob(queue, await requireJob(queue, jobId, command), command, changes, { notices });
    return;
  }
  const write = { changes: variableChanges(held.job.task.id, changes), notices };
  // Processors often do not await this, and the next call must not overtake it.
  const written = held.lastWrite.then(() => queue.variables.write(write));
  held.lastWrite = written.catch(() => undefined);
  queue.trackWrite(written);
  if (!(await written).isWritten) throw missingJob(jobId, command);
}

export function updateData(queue: MeshQueue, jobId: string, data: unknown): Promise<void> {
  return update(queue, jobId, "updateData", { data: data ?? null });
}

export function updateProgress(
  queue: MeshQueue,
  jobId: string,
  progress: JobProgress = 0,
): Promise<void> {
  const notice = { event: "progress", jobId, data: JSON.stringify(progress) };
  const { noticeBytes } = VARIABLE_LIMITS;
  if (Buffer.byteLength(JSON.stringify(notice)) > noticeBytes)
    throw unsupported(`progress of over ${noticeBytes} bytes`, "report less, or use updateData");
  queue.held.get(jobId)?.showProgress(progress);
  return update(queue, jobId, "updateProgress", { progress }, [notice]);
}

/**
 * Appends to a job's log and returns its number of lines.
 * @param keep how many of the newest lines to keep. Default: all.
 */
export async function appendLog(
  queue: MeshQueue,
  jobId: string,
  messages: string[],
  keep: number | undefined,
): Promise<number> {
  const held = queue.held.get(jobId);
  const id = held?.job.task.id ?? (await findTask(queue, jobId))?.id;
  if (id === undefined) throw missingJob(jobId, "addLog");
  const appended = (held?.lastWrite ?? Promise.resolve()).then(() =>
    queue.session.call("appendTaskLog", { id, messages, keep }),
  );
  if (held !== undefined) held.lastWrite = appended.catch(() => undefined);
  queue.trackWrite(appended);
  try {
    return (await appended).count;
  } catch (error) {
    throw hasCode(error, "not_found") ? missingJob(jobId, "addLog") : error;
  }
}

/** A task's log has at most one page. */
export async function readLog(queue: MeshQueue, jobId: string): Promise<string[]> {
  const task = await findTask(queue, jobId);
  if (task === undefined) return [];
  const { lines } = await queue.session.call("listTaskLogs", {
    id: task.id,
    attempt: 0,
    limit: 0,
    cursor: "",
  });
  return lines.map(({ message }) => message);
}

export async function changeDelay(
  queue: MeshQueue,
  jobId: string,
  delay: number,
  command: string,
): Promise<void> {
  const job = await requireJob(queue, jobId, command);
  if (
    stateOf(job.task) !== "delayed" ||
    !(await reschedule(queue, job, checkedDelay(delay), command))
  )
    throw notInState(jobId, "delayed", command);
}

function reschedule(
  queue: MeshQueue,
  job: StoredJob,
  delayMs: number,
  command: string,
): Promise<boolean> {
  const notices =
    delayMs > 0 ? [{ event: "delayed", jobId: job.envelope.id, delay: Date.now() + delayMs }] : [];
  return changeJob(queue, job, command, { delay: delayMs }, { delayMs, notices });
}

export async function promoteAll(queue: MeshQueue): Promise<void> {
  for await (const tasks of pagesInState(queue, "delayed", undefined, BULK_SIZE)) {
    const jobs = await jobsOf(queue, tasks);
    await Promise.all(jobs.map((job) => reschedule(queue, job, 0, "promote")));
  }
}

export async function changePriority(
  queue: MeshQueue,
  jobId: string,
  priority: number,
): Promise<void> {
  const edit = { priority: meshPriorityOf(priority, queue.session.options.priority) };
  const job = await requireJob(queue, jobId, "changePriority");
  await changeJob(queue, job, "changePriority", { priority }, edit);
}

/** Returns whether the parent was waiting for the job. */
export async function removeFromParent(
  queue: MeshQueue,
  jobId: string,
  parentKey: string,
): Promise<boolean> {
  const command = "removeChildDependency";
  const job = await requireJob(queue, jobId, command);
  const { queueKey, id = "" } = parentOf(job) ?? {};
  if (
    queueKey === undefined ||
    (await findTask(queue.qualifiedSibling(queueKey), id)) === undefined
  )
    throw missingParent(parentKey, command);
  const parent = await detachChild(queue, job);
  if (parent === false) return false;
  await changeJob(queue, job, command, { parent: null });
  if (parent !== true) await releaseIfReady(parent.queue, parent.taskId);
  return true;
}

export async function retryJob(
  queue: MeshQueue,
  jobId: string,
  state: string,
  options: RetryOptions,
): Promise<void> {
  const job = await requireJob(queue, jobId, "reprocessJob");
  if (stateOf(job.task) !== state || !(await retry(queue, job, options)))
    throw notInState(jobId, state, "reprocessJob");
}

/** Retries the jobs that finished by `untilMs`. */
export async function retryAll(queue: MeshQueue, state: string, untilMs: number): Promise<void> {
  const meshUntilMs = await queue.meshTimeOf(untilMs);
  for await (const tasks of pagesInState(queue, state, undefined, BULK_SIZE)) {
    const jobs = await jobsOf(
      queue,
      tasks.filter(({ finishedAtMs = 0 }) => finishedAtMs <= meshUntilMs),
    );
    await Promise.all(jobs.map((job) => retry(queue, job, {})));
  }
}

/** Returns false if another client has retried the job first. */
async function retry(queue: MeshQueue, job: StoredJob, options: RetryOptions): Promise<boolean> {
  const { task } = job;
  const { made, started, stacktrace } = attemptsOf(job);
  const attempts = {
    made: options.resetAttemptsMade === true ? 0 : made,
    started: options.resetAttemptsStarted === true ? 0 : started,
    fence: task.fence,
    stacktrace,
  };
  await reopenChild(queue, job);
  if (task.status === TaskStatus.COMPLETED) return resubmit(queue, job, attempts);
  await queue.variables.write({ changes: variableChanges(task.id, { attempts }) });
  try {
    await queue.session.change("retryTask", { id: task.id });
    return true;
  } catch (error) {
    if (hasCode(error, "not_retryable", "not_found")) return false;
    throw error;
  }
}

/** The mesh does not run a completed task again, so the job gets a new one. */
async function resubmit(
  queue: MeshQueue,
  job: StoredJob,
  attempts: ReturnType<typeof attemptsOf>,
): Promise<boolean> {
  const { changes, envelope: oldEnvelope } = job;
  const priority = changes.priority ?? oldEnvelope.opts.priority ?? 0;
  const opts = { ...oldEnvelope.opts, priority, delay: 0 };
  const envelope = {
    ...oldEnvelope,
    opts,
    attempts,
    parent: parentOf(job),
    hasChildren: undefined,
  };
  const data = "data" in changes ? JSON.stringify(changes.data) : job.data;
  const draft = draftOf(queue, envelope, data, await queue.settings.retentionFor([opts]));
  const existing = await submitDraft(queue, {
    ...draft,
    request: { ...draft.request, matchesFinished: undefined },
  });
  await removeTasks(queue, [job.task]);
  return existing === undefined;
}
