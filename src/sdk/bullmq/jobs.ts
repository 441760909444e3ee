// Finds, reads and changes single jobs.
import { isUlid } from "../../contract/input/identifiers.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import type { EditTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { missingJob } from "./errors.js";
import {
  decodeEnvelope,
  encodeEnvelope,
  type Envelope,
  isFinished,
  isRemoved,
  type JobChanges,
  jobKeyOf,
  type StoredJob,
} from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { hasCode } from "./session.js";
import type { Notice, Write } from "./variables.js";

const CHANGES_PREFIX = "job/";

export async function findTask(queue: MeshQueue, jobId: string): Promise<Task | undefined> {
  const task = await newestTask(queue, jobId);
  return task && !isRemoved(task) && !queue.isRemoved(task.id) ? task : undefined;
}

/** Includes a task whose job has been removed. */
export async function newestTask(queue: MeshQueue, jobId: string): Promise<Task | undefined> {
  await queue.waitForPendingWrites();
  const taskId = queue.taskIds.taskIdOf(jobId);
  return (
    (taskId === undefined ? undefined : await queue.task(taskId)) ??
    (await newestWithKey(queue, jobId)) ??
    // A task from another client has its own ID as its job ID.
    (isUlid(jobId) ? await queue.task(jobId) : undefined)
  );
}

async function newestWithKey(queue: MeshQueue, jobId: string): Promise<Task | undefined> {
  for await (const [task] of queue.pages({ uniqueKey: jobKeyOf(jobId) }, 1, TaskOrder.NEWEST))
    return task;
  return undefined;
}

export async function findJob(queue: MeshQueue, jobId: string): Promise<StoredJob | undefined> {
  const task = await findTask(queue, jobId);
  return task && (await jobsOf(queue, [task]))[0];
}

/**
 * Like `findJob`, but also finds a job that was removed when it finished, unless this process already knew of
 * the removal. Otherwise `waitUntilFinished` would lose the race against a fast worker.
 */
export async function findOutcome(queue: MeshQueue, jobId: string): Promise<StoredJob | undefined> {
  const startedAtMs = monotonicMs();
  const task = await newestTask(queue, jobId);
  if (task === undefined || task.status === TaskStatus.CANCELLED) return undefined;
  return queue.isRemoved(task.id, startedAtMs) ? undefined : (await jobsOf(queue, [task]))[0];
}

/** @param command BullMQ's name for the call, which ends its error message */
export async function requireJob(
  queue: MeshQueue,
  jobId: string,
  command: string,
): Promise<StoredJob> {
  const job = await findJob(queue, jobId);
  if (job === undefined) throw missingJob(jobId, command);
  return job;
}

/** Converts tasks to jobs. Reads the variables of those tasks that can have any. */
export async function jobsOf(queue: MeshQueue, tasks: readonly Task[]): Promise<StoredJob[]> {
  const jobs = tasks.map((task): StoredJob => {
    if (task.unopened !== undefined)
      throw new Error(`task ${task.id} cannot be read: ${task.unopened}`);
    return { task, ...decodeEnvelope(task.id, task.data, task.createdAtMs), changes: {} };
  });
  const changed = jobs.filter(
    ({ task, envelope }) =>
      task.fence > 0 || envelope.hasChanges === true || envelope.hasChildren === true,
  );
  const pages = await queue.variables.read(
    changed.map(({ task }) => ({ taskId: task.id, key: CHANGES_PREFIX })),
  );
  for (const [index, { changes }] of changed.entries()) {
    for (const { key, value } of pages[index]?.variables ?? [])
      Reflect.set(changes, key.slice(CHANGES_PREFIX.length), value);
  }
  return jobs;
}

export type NewChanges = { readonly [Field in keyof JobChanges]?: JobChanges[Field] | undefined };

/** An undefined value deletes its variable. */
export function variableChanges(
  taskId: string,
  changes: NewChanges,
): NonNullable<Write["changes"]> {
  return Object.entries(changes).map(([field, value]) => ({
    taskId,
    key: CHANGES_PREFIX + field,
    value,
  }));
}

type TaskEdit = Pick<EditTaskRequest, "priority" | "delayMs" | "runAtMs">;

/**
 * Stores changes of a job that this process does not run, and edits its task if that is waiting.
 * @returns false if the task could not be edited because it is running or has finished
 */
export async function changeJob(
  queue: MeshQueue,
  job: StoredJob,
  command: string,
  changes: NewChanges,
  { notices = [], ...edit }: TaskEdit & { readonly notices?: readonly Notice[] } = {},
): Promise<boolean> {
  const { task, envelope } = job;
  const write = { changes: variableChanges(task.id, changes), notices };
  if (!(await queue.variables.write(write)).isWritten) throw missingJob(envelope.id, command);
  if (task.status === TaskStatus.RUNNING || isFinished(task)) return false;
  const mayHaveVariables =
    task.fence > 0 || envelope.hasChanges === true || envelope.hasChildren === true;
  if (mayHaveVariables && !("data" in changes))
    return Object.keys(edit).length === 0 || editTask(queue, task.id, edit);
  // The new data goes into the envelope too, so that the dashboard shows it.
  const data = "data" in changes ? JSON.stringify(changes.data) : job.data;
  return replaceJob(queue, task.id, { ...envelope, hasChanges: true }, data, edit);
}

/** Returns false if the task is running, has finished or no longer exists. */
export async function editTask(
  queue: MeshQueue,
  id: string,
  edit: TaskEdit & Pick<EditTaskRequest, "data">,
): Promise<boolean> {
  try {
    await queue.session.change("editTask", { id, ...edit });
    return true;
  } catch (error) {
    if (hasCode(error, "not_editable", "already_ended", "not_found")) return false;
    throw error;
  }
}

export function replaceJob(
  queue: MeshQueue,
  taskId: string,
  envelope: Envelope,
  data: string,
  edit: TaskEdit,
): Promise<boolean> {
  return withEnvelope(envelope, data, encodeEnvelope(envelope, data), (text) =>
    editTask(queue, taskId, { ...edit, data: text }),
  );
}

/**
 * Sends an encoded envelope. If the mesh rejects the JSON of its data, sends it again with the data as text.
 */
export async function withEnvelope<T>(
  envelope: Envelope,
  data: string,
  encoded: string,
  send: (text: string) => Promise<T>,
): Promise<T> {
  try {
    return await send(encoded);
  } catch (error) {
    if (!hasCode(error, "invalid_field") || error.field?.startsWith("data.data") !== true)
      throw error;
    return send(encodeEnvelope(envelope, data, true));
  }
}
