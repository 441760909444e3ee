// Builds the job that a worker is about to start, from its assignment and from what is stored with its task.
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { TaskAssignment } from "../../worker/attempts/executor/attempt.js";
import { exists } from "./changes.js";
import { failedChildOf } from "./dependencies.js";
import type { Holder, StoredState } from "./held-job.js";
import {
  attemptsOf,
  countStalls,
  decodeEnvelope,
  ENVELOPE_VERSION,
  type Job,
  stallsOf,
  UNNAMED_WORKER,
  writeChanges,
} from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { convertJob, hasOldParent } from "./old-format.js";
import { findListedJob } from "./unlisted-tasks.js";
import { attemptScope } from "./writer-scopes.js";

/** Half of the attempts that a task's history keeps. */
const LONG_HISTORY = 10;
const MAX_SAVED_STALLS = 10_000;

export function assignedJob(queue: MeshQueue, assignment: TaskAssignment): Job {
  const { taskId, fence, dataJson, createdAtMs = Date.now() } = assignment;
  const { envelope, data } = decodeEnvelope(dataJson, createdAtMs);
  const id = envelope.id ?? queue.taskIds.jobIdOf(taskId) ?? taskId;
  const startedAtMs = Date.now();
  const task = { id: taskId, fence, history: [], workerId: UNNAMED_WORKER, startedAtMs };
  const listing = { state: TaskState.RUNNING, rank: 0, revision: 0, blockers: 0, blocks: false };
  return { id, task, envelope, data, changes: {}, ...listing };
}

/** Whether earlier attempts, children or other clients may have stored something with the job. */
export function hasStoredState({ resumed, dataJson }: TaskAssignment): boolean {
  return resumed === true || !dataJson.startsWith(`{"v":${ENVELOPE_VERSION},`);
}

export async function readStoredState(
  queue: MeshQueue,
  { taskId, fence }: TaskAssignment,
  { options: { maxStalledCount = 1 }, scope }: Holder,
): Promise<StoredState> {
  const ref = queue.taskRef(taskId);
  const [job, failedChild] = await Promise.all([
    findListedJob(queue, ref),
    failedChildOf(queue, ref),
  ]);
  if (job?.task.fence !== fence)
    throw new Error(`task ${taskId} is no longer assigned to this worker`);
  if (hasOldParent(job)) await convertJob(queue, job);
  const stalls = stallsOf(job).slice(-MAX_SAVED_STALLS);
  if (job.task.history.length >= LONG_HISTORY && stalls.at(-1) !== job.changes.stalls?.at(-1))
    await queue.transact(
      writeChanges(ref, { stalls }),
      { conditions: [exists(ref)] },
      { scope: attemptScope({ taskId, fence }, scope) },
    );
  const attempts = attemptsOf(job);
  const newFailure =
    (failedChild?.revision ?? 0) > (attempts.failedForChild ?? 0) ? failedChild : undefined;
  if (newFailure !== undefined) job.changes.failure = `child ${newFailure.jobKey} failed`;
  const hasStalled = countStalls(job, attempts.fence) > 0;
  if (hasStalled && countStalls(job) > maxStalledCount && job.envelope.scheduler === undefined)
    job.changes.failure ??= "job stalled more than allowable limit";
  const mayHaveChildren = job.task.children !== undefined || failedChild !== undefined;
  return { job, hasStalled, mayHaveChildren, failedChildRevision: newFailure?.revision };
}
