// Counts and lists jobs by state.
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import type { Queue } from "../../gen/mesh/v1/queue_service.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import { WAITING_PREFIX } from "./dependencies.js";
import { isRemoved, meshPriorityOf, stateOf } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";

const PAGE_TASKS = 500;
/**
 * The mesh lists tasks in submission order. If a state has at most this many, all are read and sorted as in
 * BullMQ.
 */
const MAX_SORTED = 1_000;

interface Listing {
  readonly status: TaskStatus;
  readonly rank?: (task: Task) => number;
}

const LISTINGS: Readonly<Record<string, Listing | undefined>> = {
  waiting: { status: TaskStatus.PENDING },
  prioritized: { status: TaskStatus.PENDING, rank: ({ priority }) => -priority },
  delayed: { status: TaskStatus.SCHEDULED, rank: ({ runAtMs }) => runAtMs },
  "waiting-children": { status: TaskStatus.SCHEDULED },
  active: { status: TaskStatus.RUNNING },
  completed: { status: TaskStatus.COMPLETED, rank: ({ finishedAtMs = 0 }) => finishedAtMs },
  failed: { status: TaskStatus.DEAD, rank: ({ finishedAtMs = 0 }) => finishedAtMs },
};

const canonicalState = (type: string): string => (type === "wait" ? "waiting" : type);

async function countsOf(
  queue: MeshQueue,
): Promise<Required<Queue>["counts"] & Pick<Queue, "controls">> {
  await queue.waitForPendingWrites();
  const { counts, controls } = await queue.status();
  if (counts === undefined)
    throw new Error("the jobs cannot be counted while the mesh's Redis is unavailable");
  return { ...counts, controls };
}

/** A type that BullMQ 6 no longer uses, such as "paused", has no jobs. */
export async function countJobs(queue: MeshQueue, types: readonly string[]): Promise<number[]> {
  await queue.waitForPendingWrites();
  const isRequested = (...names: string[]): boolean => names.some((name) => types.includes(name));
  const [counts, [parents = 0], removed] = await Promise.all([
    countsOf(queue),
    isRequested("delayed", "waiting-children")
      ? queue.variables.count({ key: WAITING_PREFIX })
      : [],
    isRequested("completed", "failed") ? queue.tasks(queue.recentlyRemoved()) : [],
  ]);
  const retention = counts.controls?.limits?.retention;
  const finishedCount = (count: number, status: TaskStatus, max = Infinity): number =>
    Math.min(max, Math.max(0, count - removed.filter((task) => task.status === status).length));
  const waiting = counts.pendingByPriority[MAX_PRIORITY] ?? 0;
  const byType: Record<string, number | undefined> = {
    waiting,
    prioritized: counts.pending - waiting,
    delayed: Math.max(0, counts.scheduled - parents),
    "waiting-children": Math.min(parents, counts.scheduled),
    active: counts.running,
    completed: finishedCount(counts.completed, TaskStatus.COMPLETED, retention?.completedCount),
    failed: finishedCount(counts.dead, TaskStatus.DEAD, retention?.deadCount),
  };
  return types.map((type) => byType[canonicalState(type)] ?? 0);
}

/** Priorities that share a level are counted together. */
export async function countByPriority(
  queue: MeshQueue,
  priorities: readonly number[],
): Promise<number[]> {
  const { pendingByPriority } = await countsOf(queue);
  const map = queue.session.options.priority;
  return priorities.map((priority) =>
    map === undefined && priority > MAX_PRIORITY
      ? 0
      : (pendingByPriority[meshPriorityOf(priority, map)] ?? 0),
  );
}

export async function countDueBefore(queue: MeshQueue, timeMs: number): Promise<number> {
  const beforeMs = queue.session.clock.meshTimeOf(timeMs);
  let count = 0;
  for await (const tasks of pagesInState(queue, "delayed"))
    count += tasks.filter(({ runAtMs }) => runAtMs < beforeMs).length;
  return count;
}

export async function* pagesInState(
  queue: MeshQueue,
  type: string,
  order: TaskOrder = TaskOrder.OLDEST,
  pageSize = PAGE_TASKS,
): AsyncGenerator<Task[]> {
  const state = canonicalState(type);
  const status = LISTINGS[state]?.status;
  if (status === undefined) return;
  await queue.waitForPendingWrites();
  for await (const tasks of queue.pages({ statuses: [status] }, pageSize, order))
    yield tasks.filter(
      (task) => stateOf(task) === state && !isRemoved(task) && !queue.isRemoved(task.id),
    );
}

/** The tasks from `start` to `end`, inclusive. A negative position counts from the end. */
export async function rangeOf(
  queue: MeshQueue,
  type: string,
  [start, end]: readonly [number, number],
  isAscending: boolean,
): Promise<Task[]> {
  const [count = 0] = await countJobs(queue, [type]);
  const { status, rank } = LISTINGS[canonicalState(type)] ?? {};
  const isFinished = status === TaskStatus.COMPLETED || status === TaskStatus.DEAD;
  if (count === 0) return [];
  const readsAll = start < 0 || end < 0 || (rank !== undefined && count <= MAX_SORTED);
  const order = isAscending && !readsAll ? TaskOrder.OLDEST : TaskOrder.NEWEST;
  // Finished tasks share one index with those of other queues, so reading past the last would scan them all.
  const needed = readsAll ? (isFinished ? count : Infinity) : end + 1;
  let tasks: Task[] = [];
  for await (const page of pagesInState(queue, type, order, Math.min(needed, PAGE_TASKS))) {
    tasks.push(...page);
    if (tasks.length >= needed) break;
  }
  if (readsAll) {
    tasks = tasks.slice(0, needed).reverse();
    if (rank !== undefined) tasks.sort((a, b) => rank(a) - rank(b));
    if (!isAscending) tasks.reverse();
  }
  return tasks.slice(start, end === -1 ? undefined : end + 1);
}
