// Counts and lists jobs by state. The mesh orders and slices each list.
import type { JobType } from "bullmq";
import type { TaskRange } from "../../gen/mesh/v1/query.js";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Job } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { countSchedulers } from "./schedulers.js";
import { withAllListed } from "./unlisted-tasks.js";

const WAITING = { state: TaskState.PENDING, maxRank: 0 };
/** The jobs of a paused queue stay in "wait", so "paused" is always empty. */
const RANGES = new Map<string, Partial<TaskRange>>([
  ["wait", WAITING],
  ["waiting", WAITING],
  ["prioritized", { state: TaskState.PENDING, minRank: 1 }],
  ["delayed", { state: TaskState.DELAYED }],
  ["waiting-children", { state: TaskState.WAITING_FOR_CHILDREN }],
  ["active", { state: TaskState.RUNNING }],
  ["completed", { state: TaskState.COMPLETED }],
  ["failed", { state: TaskState.DEAD }],
]);

export function rangeOf(type: string): Partial<TaskRange> | undefined {
  return RANGES.get(type);
}

/** @param delayedBeforeMs counts only the delayed jobs that are due earlier */
export function countJobs(
  queue: MeshQueue,
  types: readonly JobType[],
  delayedBeforeMs?: number,
): Promise<number[]> {
  const count = async (type: JobType): Promise<number> => {
    const range = rangeOf(type);
    if (range === undefined) return type === "repeat" ? countSchedulers(queue) : 0;
    const isLimited = type === "delayed" && delayedBeforeMs !== undefined;
    return queue.count({
      ...range,
      beforeMs: isLimited ? queue.session.clock.meshTimeOf(delayedBeforeMs) : undefined,
    });
  };
  return withAllListed(queue, () => Promise.all(types.map(count)));
}

export function countByPriority(
  queue: MeshQueue,
  priorities: readonly number[],
): Promise<number[]> {
  const ranks = priorities.map((priority) => queue.session.rankOf(priority));
  const count = (rank: number): Promise<number> =>
    queue.count({ state: TaskState.PENDING, minRank: rank, maxRank: rank });
  return withAllListed(queue, () => Promise.all(ranks.map(count)));
}

/** One list for each type. `start` and `end` are positions, as in Redis. */
export function listJobs(
  queue: MeshQueue,
  types: readonly JobType[],
  start: number,
  end: number,
  asc: boolean,
): Promise<Job[][]> {
  const list = async (type: JobType): Promise<Job[]> => {
    const range = rangeOf(type);
    const jobs: Job[] = [];
    if (range === undefined) return jobs;
    for await (const page of queue.pages({
      ...range,
      start: positionOf(start),
      end: positionOf(end),
      reversed: !asc,
    }))
      for (const found of page) jobs.push(queue.jobOf(found));
    // BullMQ reverses these, because Redis keeps them as lists.
    return asc && (range === WAITING || type === "active") ? jobs.reverse() : jobs;
  };
  return withAllListed(queue, () => Promise.all(types.map(list)));
}

/** Applications pass strings from queries, and Infinity. */
function positionOf(value: number | string): number {
  const limit = 2 ** 40;
  return Math.max(-limit, Math.min(limit, Math.trunc(Number(value)) || 0));
}
