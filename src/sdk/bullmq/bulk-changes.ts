// Changes or removes all the jobs in a state, or the whole queue. The mesh does so without sending the jobs here, one
// page per transaction. It leaves the jobs whose change depends on their envelope, and only those are then read.
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import type { FoundTask, TaskRange } from "../../gen/mesh/v1/query.js";
import { TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { Change, EachChange, Report } from "../../gen/mesh/v1/transaction.js";
import {
  atEnd,
  deleteTask,
  edit,
  exists,
  FROM_MESH,
  hasTaskIn,
  inState,
  not,
  publish,
  report,
  stopWhen,
  taskRef,
  when,
  write,
} from "./changes.js";
import { releaseClaim } from "./deduplication.js";
import {
  isFinished,
  type Job,
  JOB_STATES,
  jobJsonOf,
  parentOf,
  priorityOf,
  VISIBLE_STATES,
} from "./job-format.js";
import { isPlain } from "./job-removal.js";
import { moveToWait } from "./job-updates.js";
import { rangeOf } from "./listing.js";
import { type MeshQueue, prefixQuery } from "./mesh-queue.js";
import { isOwnVariable } from "./names.js";
import { OWNER_KEYS } from "./owner.js";
import { forgetQueue, leaveSharedQueue, OBLITERATED_LIMITS } from "./queue-settings.js";
import { isNextIteration } from "./schedulers.js";
import { hasCode } from "./session.js";
import { listUnlisted } from "./unlisted-tasks.js";

const ALL_STATES = [...VISIBLE_STATES, TaskState.PARKED, TaskState.CANCELLED];
/** The jobs per transaction. Other calls wait while Redis changes them. */
export const PAGE_SIZE = 500;
/** The most jobs per state, and the most variables, that `obliterate` removes in one log entry. */
const SMALL_QUEUE = 100;
/** What the mesh reports about a job. `unread`: the job has to be read. */
const TAG = { removed: 0, kept: 1, unread: 2 } as const;
const CURRENT = taskRef("", {});
const IS_PLAIN = isPlain(CURRENT);
const DELETE = deleteTask(CURRENT, true);
/** A job that is added during `obliterate` needs the variables, and its number must not be used again. */
const IS_EMPTY = not(hasTaskIn(...ALL_STATES));

type Range = Partial<Omit<EachChange, "limit" | "cursor" | "type" | "changes">>;

function forEachJob(
  queue: MeshQueue,
  range: Range,
  changes: Change[],
  cursor: Buffer = Buffer.alloc(0),
): Change {
  const page = { limit: PAGE_SIZE, cursor, type: queue.taskType, changes };
  return {
    kind: {
      $case: "each",
      value: { state: TaskState.UNSPECIFIED, minRank: 0, reversed: false, ...range, ...page },
    },
  };
}

/** Applies changes to each job in a range, and returns their reports. */
async function changeEach(queue: MeshQueue, range: Range, ...changes: Change[]): Promise<Report[]> {
  const reports: Report[] = [];
  let cursor: Buffer | undefined;
  do {
    const result = await queue.transact([forEachJob(queue, range, changes, cursor)]);
    reports.push(...result.reports);
    ({ cursor } = result);
  } while (cursor !== undefined);
  return reports;
}

function isDone(reports: readonly Report[]): boolean {
  return reports.every(({ tag }) => tag !== TAG.unread);
}

/** Moves every job in a state to waiting, behind the others of its priority. */
export async function moveAllToWait(
  queue: MeshQueue,
  state: TaskState,
  beforeMs?: number,
): Promise<void> {
  if (state === TaskState.DELAYED) await listUnlisted(queue, [TaskStatus.SCHEDULED]);
  const event = { event: "waiting", jobId: FROM_MESH.subjectId, prev: JOB_STATES.get(state) ?? "" };
  const move = [
    edit(inState(CURRENT, state), { placement: atEnd(false) }),
    publish(queue.meshName, [event], CURRENT),
  ];
  // Only a failure stores the counters of a job's attempts. For the others, the retry has to.
  if (state === TaskState.DEAD)
    move.unshift(stopWhen([not(exists(CURRENT, { started: true }))], report(TAG.unread)));
  if (
    state !== TaskState.COMPLETED &&
    isDone(await changeEach(queue, { state, beforeMs }, ...move))
  )
    return;
  for await (const page of queue.pages({ state, beforeMs })) {
    const changes = page.map((found) => {
      const job = queue.jobOf(found);
      const ref = { ...queue.taskRef(job.task.id), states: [state] };
      return when([exists(ref)], ...moveToWait(queue, job, ref, priorityOf(job), false));
    });
    if (changes.length > 0) await queue.transact(changes);
  }
}

/** The jobs of this queue that wait for the given ones, directly or through each other. */
async function ancestorsOf(queue: MeshQueue, jobs: readonly Job[]): Promise<Job[]> {
  const ancestors = new Map<string, Promise<Job | undefined>>();
  const visit = async (job: Job | undefined): Promise<void> => {
    const parent = job?.blocks === true ? parentOf(job) : undefined;
    if (parent?.queueKey !== queue.qualifiedName || ancestors.has(parent.id)) return;
    ancestors.set(parent.id, queue.findJob(parent.id));
    await visit(await ancestors.get(parent.id));
  };
  await Promise.all(jobs.map(visit));
  return (await Promise.all(ancestors.values())).filter((job) => job !== undefined);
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
  for (const ancestor of await ancestorsOf(queue, jobs)) {
    const releases = releaseClaim(queue, ancestor);
    const isDeleted = not(exists(queue.taskRef(ancestor.task.id)));
    if (releases.length > 0) changes.push(when([isDeleted], ...releases));
  }
  return (await queue.transact(changes)).reports.map(({ tag }) => jobs[tag]?.id ?? "");
}

/** Reads the jobs of a range, deletes those that are old enough, and returns their IDs. */
async function readAndRemove(
  queue: MeshQueue,
  range: Partial<TaskRange>,
  untilMs: number,
): Promise<string[]> {
  const isOld = (job: Job): boolean => {
    const { processedOn, timestamp } = jobJsonOf(job);
    return isFinished(job) || ((range.minRank ? undefined : processedOn) ?? timestamp) <= untilMs;
  };
  const ids: string[] = [];
  for await (const page of queue.pages(range)) {
    const jobs = page.map(queue.jobOf).filter(isOld);
    const isKept = await Promise.all(jobs.map((job) => isNextIteration(queue, job)));
    const removable = jobs.filter((_, index) => isKept[index] === false);
    ids.push(...(await deleteJobs(queue, removable)));
  }
  return ids;
}

/** Returns false if the range had other jobs too. */
async function deletePlain(queue: MeshQueue, range: Range): Promise<boolean> {
  // The leader holds the next jobs in memory. If those went first, it would load every other job to replace them.
  const reversed = range.state === TaskState.PENDING && !range.minRank;
  const changes = [stopWhen(IS_PLAIN, DELETE), report(TAG.unread)];
  return isDone(await changeEach(queue, { ...range, reversed }, ...changes));
}

export async function drain(queue: MeshQueue, withDelayed: boolean): Promise<void> {
  await listUnlisted(
    queue,
    withDelayed ? [TaskStatus.SCHEDULED, TaskStatus.PENDING] : [TaskStatus.PENDING],
  );
  for (const type of ["wait", ...(withDelayed ? ["delayed"] : []), "prioritized"]) {
    const range = rangeOf(type) ?? {};
    if (!(await deletePlain(queue, range))) await readAndRemove(queue, range, Infinity);
  }
}

/** Removes the old jobs among the first `limit` of one of BullMQ's lists, and returns their IDs. */
async function removeOldest(
  queue: MeshQueue,
  type: string,
  untilMs: number,
  limit: number,
): Promise<string[]> {
  const { state, minRank = 0, maxRank } = rangeOf(type) ?? {};
  // Every active job is locked.
  if (state === undefined || state === TaskState.RUNNING) return [];
  if (state === TaskState.PENDING) await listUnlisted(queue, [TaskStatus.PENDING]);
  if (state === TaskState.DELAYED) await listUnlisted(queue, [TaskStatus.SCHEDULED]);
  const hasFinished = state === TaskState.COMPLETED || state === TaskState.DEAD;
  const beforeMs =
    hasFinished && untilMs < Infinity ? queue.session.clock.meshTimeOf(untilMs) + 1 : undefined;
  const range = { state, minRank, maxRank, beforeMs };
  const maxStamp = Math.min(Math.max(0, Math.floor(untilMs) || 0), Number.MAX_SAFE_INTEGER);
  const isOld = hasFinished ? [] : [exists(CURRENT, { maxStamp })];
  const isUnstarted = hasFinished || minRank > 0 ? [] : [not(exists(CURRENT, { started: true }))];
  const reports = await changeEach(
    queue,
    { ...range, total: limit < Infinity ? limit : undefined },
    stopWhen([...IS_PLAIN, ...isOld, ...isUnstarted], report(TAG.removed, CURRENT), DELETE),
    stopWhen([...IS_PLAIN, ...isUnstarted], report(TAG.kept)),
    report(TAG.unread, CURRENT),
  );
  const left = reports.filter(({ tag }) => tag !== TAG.removed).length;
  const read = isDone(reports)
    ? []
    : await readAndRemove(queue, { ...range, end: left - 1 }, untilMs);
  // The reports have the order of the list. Jobs that have joined it since then come last.
  const late = new Set(read);
  const ids = reports
    .filter(({ tag, value }) => tag === TAG.removed || late.delete(value))
    .map(({ value }) => value);
  ids.push(...late);
  return maxRank === 0 ? ids.reverse() : ids;
}

/** @param untilMs the latest time at which the jobs finished, or else were last started or added */
export async function clean(
  queue: MeshQueue,
  type: string,
  untilMs: number,
  limit: number,
): Promise<string[]> {
  const ids = await removeOldest(queue, type, untilMs, limit);
  await queue.transact([queue.publish({ event: "cleaned", count: ids.length })]);
  return ids;
}

/** The changes that delete the backend's own variables. */
async function variableDeletions(queue: MeshQueue, limit?: number): Promise<Change[]> {
  const [variables, workers] = await Promise.all([
    queue.list(queue.variable(""), limit),
    queue.workers(),
  ]);
  // The queue keeps its owner while a worker could run the jobs of the next one.
  const kept = workers.length > 0 ? OWNER_KEYS.application[0] : undefined;
  return variables
    .filter(({ key }) => isOwnVariable(key) && key !== kept)
    .map(({ key }) => write(queue.variable(key)));
}

/** Obliterates a queue in one log entry. Returns false unless it is small and has only jobs that are not active. */
async function obliterateSmall(queue: MeshQueue): Promise<boolean> {
  const firstOf = async (state: TaskState): Promise<readonly FoundTask[]> => {
    for await (const page of queue.pages({ state, limit: SMALL_QUEUE })) return page;
    return [];
  };
  const [{ taskCount }, { count }, deletions, ...pages] = await Promise.all([
    queue.status(),
    queue.query(prefixQuery(queue.variable(""))),
    variableDeletions(queue, SMALL_QUEUE),
    ...ALL_STATES.filter((state) => state !== TaskState.RUNNING).map(firstOf),
  ]);
  const jobs = pages.flat().map(queue.jobOf);
  if (jobs.length !== taskCount || count > SMALL_QUEUE) return false;
  const removals = jobs.flatMap((job) => [
    ...releaseClaim(queue, job),
    deleteTask(queue.taskRef(job.task.id), true),
  ]);
  await queue.transact([...removals, when([IS_EMPTY], ...deletions)], {
    resets: OBLITERATED_LIMITS,
  });
  return true;
}

/** BullMQ has paused the queue. */
export async function obliterate(queue: MeshQueue, force: boolean): Promise<void> {
  if (await obliterateSmall(queue)) return;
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
  for (const state of ALL_STATES) {
    if (await deletePlain(queue, { state })) continue;
    for await (const page of queue.pages({ state })) await deleteJobs(queue, page.map(queue.jobOf));
  }
  const deletions = await variableDeletions(queue);
  while (deletions.length > 0)
    await queue.transact(deletions.splice(0, TRANSACTION_LIMITS.queries), {
      conditions: [IS_EMPTY],
    });
  if (!(await leaveSharedQueue(queue))) await forgetQueue(queue);
}
