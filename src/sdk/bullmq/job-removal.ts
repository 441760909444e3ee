// Removes jobs and the references to them. It can remove one job with its children, the jobs in a state, or the
// whole queue.
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import { releaseIdOf } from "./deduplication.js";
import {
  childrenOf,
  detachChild,
  type Outcome,
  OUTCOMES,
  releaseIfReady,
  WAITING_PREFIX,
} from "./dependencies.js";
import { ownedByScheduler } from "./errors.js";
import { isFinished, stateOf, type StoredJob } from "./job-format.js";
import { COUNTER_KEY } from "./job-numbers.js";
import { findJob, jobsOf } from "./jobs.js";
import { pagesInState } from "./listing.js";
import type { MeshQueue } from "./mesh-queue.js";
import { isNextIteration } from "./schedulers.js";
import { changeTasks, removeTasks } from "./task-removal.js";

interface LocatedJob {
  readonly queue: MeshQueue;
  readonly job: StoredJob;
}

/** Returns false if the job or one of the descendants is active. */
export async function removeJob(
  queue: MeshQueue,
  jobId: string,
  withChildren: boolean,
): Promise<boolean> {
  const job = await findJob(queue, jobId);
  if (job === undefined) return true;
  if (await isNextIteration(queue, job)) throw ownedByScheduler(jobId);
  const descendants = withChildren
    ? await descendantsOf({ queue, job }, Object.keys(OUTCOMES) as Outcome[])
    : [];
  const isActive = ({ task }: StoredJob): boolean => task.status === TaskStatus.RUNNING;
  if (isActive(job) || descendants.some((one) => isActive(one.job))) return false;
  if ((await removeJobs(queue, [job], false)).length === 0) return false;
  await publishRemoved(queue, [job]);
  await removeAll(descendants);
  return true;
}

export async function removeUnprocessedChildren(queue: MeshQueue, jobId: string): Promise<void> {
  const job = await findJob(queue, jobId);
  const descendants = job === undefined ? [] : await descendantsOf({ queue, job }, ["unprocessed"]);
  await removeAll(
    descendants.filter(
      ({ job: { task } }) => task.status !== TaskStatus.RUNNING && !isFinished(task),
    ),
  );
}

/** Parents come before their children. */
async function descendantsOf(
  { queue, job }: LocatedJob,
  outcomes: readonly Outcome[],
): Promise<LocatedJob[]> {
  const children = await Promise.all(
    outcomes.map((outcome) => childrenOf(queue, job.task.id, outcome)),
  );
  const branches = children.flat().map(async ([key]) => {
    const { prefix, queueName, id } = queue.parseJobKey(key);
    const childQueue = queue.sibling(queueName, prefix);
    const child = await findJob(childQueue, id);
    if (child === undefined) return [];
    return [
      { queue: childQueue, job: child },
      ...(await descendantsOf({ queue: childQueue, job: child }, outcomes)),
    ];
  });
  return (await Promise.all(branches)).flat();
}

async function removeAll(locatedJobs: readonly LocatedJob[]): Promise<void> {
  const byQueue = new Map<MeshQueue, StoredJob[]>();
  for (const { queue, job } of locatedJobs)
    if (byQueue.get(queue)?.push(job) === undefined) byQueue.set(queue, [job]);
  // Remove all tasks first. Otherwise a parent could start because its children were removed.
  const removals = [...byQueue].map(
    async ([queue, jobs]) => [queue, await removeJobTasks(queue, jobs)] as const,
  );
  for (const [queue, jobs] of await Promise.all(removals)) {
    await removeReferences(queue, jobs, false);
    await publishRemoved(queue, jobs);
  }
}

async function publishRemoved(queue: MeshQueue, jobs: readonly StoredJob[]): Promise<void> {
  const publish = ({ task, envelope }: StoredJob): Promise<void> => {
    const state = stateOf(task);
    return queue.variables.publish({
      event: "removed",
      jobId: envelope.id,
      prev: state === "waiting" ? "wait" : state,
    });
  };
  await Promise.all(jobs.map(publish));
}

/**
 * @param removesParents as in BullMQ's `clean` and `drain`, a parent in the same queue that loses its last
 *   child is removed too. Otherwise it starts.
 */
async function removeJobs(
  queue: MeshQueue,
  jobs: readonly StoredJob[],
  removesParents: boolean,
): Promise<StoredJob[]> {
  const removed = await removeJobTasks(queue, jobs);
  await removeReferences(queue, removed, removesParents);
  return removed;
}

async function removeJobTasks(queue: MeshQueue, jobs: readonly StoredJob[]): Promise<StoredJob[]> {
  const ids = await removeTasks(
    queue,
    jobs.map(({ task }) => task),
  );
  return jobs.filter(({ task }) => ids.has(task.id));
}

async function removeReferences(
  queue: MeshQueue,
  jobs: readonly StoredJob[],
  removesParents: boolean,
): Promise<void> {
  const parents = jobs.filter(({ task }) => stateOf(task) === "waiting-children");
  await queue.variables.delete(parents.map(({ task }) => ({ key: WAITING_PREFIX + task.id })));
  const removeReferencesOf = async (job: StoredJob): Promise<void> => {
    await releaseIdOf(queue, job, !isFinished(job.task));
    const parent = await detachChild(queue, job);
    if (typeof parent === "boolean") return;
    const task =
      removesParents && parent.queue === queue ? await queue.task(parent.taskId) : undefined;
    if (task !== undefined && stateOf(task) === "waiting-children")
      await removeJobs(queue, await jobsOf(queue, [task]), true);
    else await releaseIfReady(parent.queue, parent.taskId);
  };
  await Promise.all(jobs.map(removeReferencesOf));
}

/**
 * Removes the oldest jobs in a state, except the next job of a scheduler, and returns their IDs.
 * @param untilMs only those that were added, started or finished by then
 */
export async function removeInState(
  queue: MeshQueue,
  state: string,
  untilMs = Infinity,
  limit = Infinity,
): Promise<string[]> {
  const ids: string[] = [];
  // An active job always has a lock here, and BullMQ does not remove those.
  if (state === "active") return ids;
  const meshUntilMs = await queue.meshTimeOf(untilMs);
  for await (const tasks of pagesInState(queue, state)) {
    const oldEnough = (await jobsOf(queue, tasks)).filter(({ task, envelope }) => {
      const changedAtMs = task.finishedAtMs ?? task.startedAtMs;
      return changedAtMs === undefined ? envelope.timestamp <= untilMs : changedAtMs <= meshUntilMs;
    });
    const areNextIterations = await Promise.all(
      oldEnough.map((job) => isNextIteration(queue, job)),
    );
    const jobs = oldEnough
      .filter((_, index) => areNextIterations[index] === false)
      .slice(0, limit - ids.length);
    for (const { envelope } of await removeJobs(queue, jobs, true)) ids.push(envelope.id);
    if (ids.length >= limit) break;
  }
  return ids;
}

export async function obliterate(queue: MeshQueue, force: boolean): Promise<void> {
  await queue.waitForPendingWrites();
  if (!force && ((await queue.status()).counts?.running ?? 0) > 0)
    throw new Error("Cannot obliterate queue with active jobs");
  // Parents in other queues must not wait for these jobs.
  for (const state of ["waiting-children", "delayed", "prioritized", "wait"])
    await removeInState(queue, state);
  await changeTasks(queue, TaskAction.CANCEL, {});
  await changeTasks(queue, TaskAction.DELETE, {});
  // The counter stays, because other processes may hold numbers from it.
  const keys = await queue.variables.keys();
  await queue.variables.delete(keys.filter((key) => key !== COUNTER_KEY).map((key) => ({ key })));
  await queue.settings.reset();
}
