// Tracks the children of a job. Each child is a variable of its parent's task, under the prefix of its outcome.
// A waiting parent is scheduled far in the future, and the process that resolves its last child reschedules it.
import type { DependenciesOpts, IQueueBackend, ParentKeys } from "bullmq";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { missingParent, parentNotReplaceable } from "./errors.js";
import {
  type AnyJob,
  attemptsOf,
  checkedDelay,
  type Parent,
  parentOf,
  resultOf,
  stateOf,
  type StoredJob,
} from "./job-format.js";
import {
  changeJob,
  editTask,
  findJob,
  findTask,
  jobsOf,
  newestTask,
  variableChanges,
} from "./jobs.js";
import type { MeshQueue } from "./mesh-queue.js";
import type { Draft } from "./submission.js";
import { memberKey, memberOf, type Write } from "./variables.js";

export const OUTCOMES = {
  unprocessed: "unprocessed/",
  processed: "processed/",
  ignored: "ignored/",
  failed: "failed/",
} as const;
export type Outcome = keyof typeof OUTCOMES;

/** The prefix of the queue variables that mark waiting parents, so that they can be counted and checked. */
export const WAITING_PREFIX = "waiting/";

const CHILDREN_PER_WRITE = 500;
const REMOVAL_GRACE_MS = 2_000;
const DEFAULT_PAGE_SIZE = 20;
/** How many parents one sweep checks, and how many children of each. */
const SWEEP_LIMIT = 20;

/** The value of an unprocessed child. */
interface Child {
  readonly queue: string;
  readonly id: string;
}

const childKey = (outcome: Outcome, jobKey: string): string => memberKey(OUTCOMES[outcome], jobKey);
const queueOf = (queue: MeshQueue, { queueKey }: ParentKeys): MeshQueue =>
  queue.qualifiedSibling(queueKey);

/** @param taskId the parent's task ID, if the parent has just been added */
export async function findParent(
  queue: MeshQueue,
  { id = "", queueKey }: ParentKeys,
  taskId: string | undefined,
): Promise<Parent | Error> {
  const parentQueue = queueOf(queue, { queueKey });
  const held = parentQueue.held.get(id);
  if (held !== undefined) held.hasChildren = true;
  const knownTaskId = taskId ?? held?.job.task.id;
  if (knownTaskId !== undefined) return { id, queueKey, taskId: knownTaskId };
  const job = await findJob(parentQueue, id);
  if (job === undefined) return missingParent(`${queueKey}:${id}`, "addJob");
  // The parent's worker checks for children only if the job is marked as having variables.
  await changeJob(parentQueue, job, "addJob", {});
  return { id, queueKey, taskId: job.task.id };
}

/** Registers new jobs with their parents, before they are submitted. */
export async function addDependencies(queue: MeshQueue, drafts: readonly Draft[]): Promise<void> {
  const childrenByParent = new Map<string, { readonly parent: Parent; readonly ids: string[] }>();
  for (const { envelope } of drafts) {
    const { parent, id } = envelope;
    if (parent === undefined) continue;
    const group = childrenByParent.get(parent.taskId) ?? { parent, ids: [] };
    group.ids.push(id);
    childrenByParent.set(parent.taskId, group);
  }
  const register = async ({ parent, ids }: { parent: Parent; ids: string[] }): Promise<void> => {
    const parentQueue = queueOf(queue, parent);
    const { taskId } = parent;
    for (let from = 0; from < ids.length; from += CHILDREN_PER_WRITE) {
      const changes = ids.slice(from, from + CHILDREN_PER_WRITE).map((id) => ({
        taskId,
        key: childKey("unprocessed", queue.jobKey(id)),
        value: { queue: queue.qualifiedName, id } satisfies Child,
      }));
      const { isWritten } = await parentQueue.variables.write({ changes });
      if (!isWritten) throw missingParent(parentQueue.jobKey(parent.id), "addJob");
    }
    if (parentQueue.held.has(parent.id)) return;
    const task = await parentQueue.task(taskId);
    if (task !== undefined && stateOf(task) === "waiting-children")
      await markWaiting(parentQueue, taskId);
  };
  await Promise.all([...childrenByParent.values()].map(register));
}

export async function markWaiting(queue: MeshQueue, taskId: string): Promise<void> {
  await queue.variables.write({ changes: [{ key: WAITING_PREFIX + taskId, value: true }] });
}

/**
 * Handles a job that was added with a parent but already exists. It becomes that parent's child, unless it has
 * another parent.
 */
export async function adoptChild(queue: MeshQueue, task: Task, parent: Parent): Promise<void> {
  const [job] = (await jobsOf(queue, [task])) as [StoredJob];
  const current = parentOf(job);
  if (current !== undefined && current.taskId !== parent.taskId) {
    if ((await findTask(queueOf(queue, current), current.id))?.id === current.taskId) {
      await (
        await resolveChild(queue, job, parent, undefined)
      )?.();
      throw parentNotReplaceable(`${parent.queueKey}:${parent.id}`);
    }
  }
  await changeJob(queue, job, "addJob", { parent });
  const held = queue.held.get(job.envelope.id);
  if (held !== undefined) held.job.changes.parent = parent;
  if (task.status === TaskStatus.COMPLETED)
    await (
      await childCompleted(queue, { ...job, changes: { parent } }, resultOf(task))
    )?.();
}

/**
 * Reschedules the parent if it is ready. Call it once the child's outcome is durable, so that the parent never
 * sees the child as active.
 */
export type Release = () => Promise<void>;

export async function childCompleted(
  queue: MeshQueue,
  job: AnyJob,
  result: string,
): Promise<Release | undefined> {
  const parent = parentOf(job);
  return parent && resolveChild(queue, job, parent, ["processed", JSON.parse(result)]);
}

/**
 * Unless one of BullMQ's options for a failed child is set, the parent keeps waiting until the child is retried
 * or removed.
 */
export async function childFailed(
  queue: MeshQueue,
  job: AnyJob,
  reason: string,
  isRemoved = false,
): Promise<Release | undefined> {
  const parent = parentOf(job);
  if (parent === undefined) return undefined;
  const { taskId } = parent;
  if (parent.fpof === true) {
    const failure = `child ${queue.jobKey(job.envelope.id)} failed`;
    return resolveChild(
      queue,
      job,
      parent,
      ["failed", reason],
      variableChanges(taskId, { failure }),
    );
  }
  if (parent.cpof === true) {
    const continues = variableChanges(taskId, { continues: true });
    return resolveChild(queue, job, parent, ["ignored", reason], continues);
  }
  if (parent.idof === true) return resolveChild(queue, job, parent, ["ignored", reason]);
  return parent.rdof === true || isRemoved
    ? resolveChild(queue, job, parent, undefined)
    : undefined;
}

/**
 * Stops the parent from waiting for one child. Idempotent. Returns undefined if the parent must keep waiting.
 */
async function resolveChild(
  queue: MeshQueue,
  job: AnyJob,
  parent: Parent,
  outcome: readonly [Outcome, unknown] | undefined,
  extraChanges: NonNullable<Write["changes"]> = [],
): Promise<Release | undefined> {
  const parentQueue = queueOf(queue, parent);
  const { remaining } = await removeUnprocessed(
    parentQueue,
    parent,
    queue.jobKey(job.envelope.id),
    outcome,
    extraChanges,
  );
  return remaining === 0 || extraChanges.length > 0
    ? () => releaseIfReady(parentQueue, parent.taskId)
    : undefined;
}

async function removeUnprocessed(
  parentQueue: MeshQueue,
  { taskId }: Parent,
  jobKey: string,
  outcome?: readonly [Outcome, unknown],
  extraChanges: NonNullable<Write["changes"]> = [],
): Promise<{ readonly wasUnprocessed: boolean; readonly remaining: number }> {
  const unprocessed = { taskId, key: childKey("unprocessed", jobKey) };
  const stored =
    outcome === undefined ? [] : [{ taskId, key: childKey(outcome[0], jobKey), value: outcome[1] }];
  const { isWritten, pages } = await parentQueue.variables.write(
    {
      conditions: [unprocessed],
      changes: [{ ...unprocessed, value: undefined }, ...stored, ...extraChanges],
    },
    { taskId, key: OUTCOMES.unprocessed, limit: 0 },
  );
  return { wasUnprocessed: isWritten, remaining: pages[0]?.count ?? 0 };
}

/**
 * Makes the parent stop waiting for a child that is removed or detached.
 * @returns the parent, if that was its last unprocessed child; false if the child was not unprocessed
 */
export async function detachChild(
  queue: MeshQueue,
  job: AnyJob,
): Promise<{ readonly queue: MeshQueue; readonly taskId: string } | boolean> {
  const parent = parentOf(job);
  if (parent === undefined) return false;
  const parentQueue = queueOf(queue, parent);
  const { wasUnprocessed, remaining } = await removeUnprocessed(
    parentQueue,
    parent,
    queue.jobKey(job.envelope.id),
  );
  return wasUnprocessed && remaining === 0
    ? { queue: parentQueue, taskId: parent.taskId }
    : wasUnprocessed;
}

/** Makes a parent wait again for a finished child that is being retried. */
export async function reopenChild(queue: MeshQueue, job: AnyJob): Promise<void> {
  const parent = parentOf(job);
  if (parent === undefined) return;
  const { id } = job.envelope;
  const changes = (Object.keys(OUTCOMES) as Outcome[]).map((outcome) => ({
    taskId: parent.taskId,
    key: childKey(outcome, queue.jobKey(id)),
    value:
      outcome === "unprocessed" ? ({ queue: queue.qualifiedName, id } satisfies Child) : undefined,
  }));
  await queueOf(queue, parent).variables.write({ changes });
}

/**
 * Reschedules a parent that has nothing left to wait for. A running parent checks again when it starts to wait.
 */
export async function releaseIfReady(queue: MeshQueue, taskId: string): Promise<void> {
  const task = await queue.task(taskId);
  if (task?.status === TaskStatus.RUNNING) return;
  if (task?.status === TaskStatus.SCHEDULED) {
    const [[{ changes, envelope }], [remaining]] = (await Promise.all([
      jobsOf(queue, [task]),
      queue.variables.count({ taskId, key: OUTCOMES.unprocessed }),
    ])) as [[StoredJob], number[]];
    const isWaiting = stateOf(task) === "waiting-children";
    const isFailing = changes.failure !== undefined;
    if (isWaiting && remaining !== 0 && !isFailing && changes.continues !== true) return;
    const delayMs = isFailing || task.fence > 0 ? 0 : checkedDelay(envelope.opts.delay ?? 0);
    if (isWaiting || isFailing) await editTask(queue, taskId, { delayMs });
    if (isWaiting && delayMs > 0)
      await queue.variables.publish({
        event: "delayed",
        jobId: envelope.id,
        delay: Date.now() + delayMs,
      });
  }
  await queue.variables.delete([{ key: WAITING_PREFIX + taskId }]);
  // The parent may have run and started to wait again before the variable was deleted.
  const latestTask = await queue.task(taskId);
  if (latestTask !== undefined && stateOf(latestTask) === "waiting-children")
    await markWaiting(queue, taskId);
}

/**
 * Repairs what a crash can leave behind: a waiting parent whose children have finished, and the variable of a
 * parent that no longer exists. Returns where the next sweep starts.
 */
export async function sweepParents(
  queue: MeshQueue,
  after: string | undefined,
): Promise<string | undefined> {
  const [page] = await queue.variables.read([{ key: WAITING_PREFIX, limit: SWEEP_LIMIT, after }]);
  for (const { key } of page?.variables ?? []) {
    const taskId = key.slice(WAITING_PREFIX.length);
    const children = await queue.variables.list<Child>(
      { taskId, key: OUTCOMES.unprocessed },
      SWEEP_LIMIT,
    );
    await Promise.all(children.map(({ value }) => resolveIfFinished(queue, value)));
    await releaseIfReady(queue, taskId);
  }
  return page?.nextAfter;
}

/** The mesh can also finish a task without BullMQ, such as one that crashes its workers or is cancelled. */
async function resolveIfFinished(from: MeshQueue, child: Child): Promise<void> {
  const queue = from.qualifiedSibling(child.queue);
  const task = await newestTask(queue, child.id);
  const [job] = task === undefined ? [] : await jobsOf(queue, [task]);
  // A removal also cancels the task, but deletes it right afterwards.
  const cancelledBeforeMs = queue.session.clock.meshTimeOf(Date.now() - REMOVAL_GRACE_MS);
  if (job?.task.status === TaskStatus.CANCELLED && (job.task.finishedAtMs ?? 0) < cancelledBeforeMs)
    await childFailed(queue, job, "the job was cancelled", true);
  if (job?.task.status === TaskStatus.COMPLETED)
    await childCompleted(queue, job, resultOf(job.task));
  if (job?.task.status === TaskStatus.DEAD)
    await childFailed(queue, job, attemptsOf(job).failedReason ?? "");
}

export async function isUnprocessed(
  queue: MeshQueue,
  taskId: string,
  jobKey: string,
): Promise<boolean> {
  return (
    (await queue.variables.get({ taskId, key: childKey("unprocessed", jobKey) })) !== undefined
  );
}

export async function countChildren(
  queue: MeshQueue,
  taskId: string | undefined,
  outcomes: readonly Outcome[],
): Promise<number[]> {
  if (taskId === undefined) return outcomes.map(() => 0);
  return queue.variables.count(...outcomes.map((outcome) => ({ taskId, key: OUTCOMES[outcome] })));
}

/** The job keys of the children with an outcome, each with its result or the reason for its failure. */
export async function childrenOf(
  queue: MeshQueue,
  taskId: string | undefined,
  outcome: Outcome,
  limit = Infinity,
): Promise<[string, unknown][]> {
  if (taskId === undefined) return [];
  const prefix = OUTCOMES[outcome];
  const children = await queue.variables.list({ taskId, key: prefix }, limit);
  return children.map(({ key, value }) => [memberOf(prefix, key), value]);
}

type Dependencies = Awaited<ReturnType<IQueueBackend["getDependencies"]>>;

/** Without options, returns all children. A cursor is the number of children that precede the page. */
export async function dependenciesOf(
  queue: MeshQueue,
  taskId: string | undefined,
  options: DependenciesOpts,
): Promise<Dependencies> {
  const outcomes = Object.keys(OUTCOMES) as Outcome[];
  const requested = outcomes.filter((outcome) => options[outcome] !== undefined);
  const read = async (outcome: Outcome): Promise<[string, unknown][]> => {
    const { cursor = 0, count = requested.length === 0 ? Infinity : DEFAULT_PAGE_SIZE } =
      options[outcome] ?? {};
    const children = await childrenOf(queue, taskId, outcome, cursor + count + 1);
    const page = children.slice(cursor, cursor + count);
    const hasValues = outcome === "processed" || outcome === "ignored";
    const value = hasValues ? Object.fromEntries(page) : page.map(([key]) => key);
    if (requested.length === 0) return [[outcome, value]];
    const cursorField = `next${outcome.charAt(0).toUpperCase()}${outcome.slice(1)}Cursor`;
    return [
      [outcome, value],
      [cursorField, children.length > cursor + count ? cursor + count : 0],
    ];
  };
  return Object.fromEntries(
    (await Promise.all((requested.length === 0 ? outcomes : requested).map(read))).flat(),
  );
}
