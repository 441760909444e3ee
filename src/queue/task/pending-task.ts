// A task that is waiting for a slot, as the leader holds it: everything except its payload.
import type { Release } from "../../gen/mesh/v1/command.js";
import {
  AttemptOutcome,
  type Backoff,
  type LimitUses,
  type TaskDefinition,
  type TaskIds,
  type TaskStatus,
} from "../../gen/mesh/v1/task.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { deadlineAtMs } from "../state/definition-rules.js";

/** A pending task as read from Redis. */
export interface StoredPendingTask {
  readonly id: string;
  readonly type: string;
  readonly queue: string;
  readonly priority: number;
  /** Position in submission order. Smaller is older. */
  readonly sequence: number;
  /** Digits that order a listed task instead of its sequence; see listing.lua. */
  readonly place?: string | undefined;
  /** Attempts that count so far. */
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly backoff: Backoff | undefined;
  readonly timeoutMs: number;
  readonly requires: readonly string[];
  readonly concurrencyKey?: string | undefined;
  readonly uses?: LimitUses | undefined;
  readonly debounceKey?: string | undefined;
  /** Number of node losses that the task may have caused. */
  readonly losses: number;
  /** Number of times that its lease expired while the node stayed alive. */
  readonly lapses: number;
  /** Set if an earlier attempt may have started, so the task may have steps. */
  readonly resumed?: true | undefined;
  /** See `Assignment.mutable`. */
  readonly mutable?: true | undefined;
  /** See `Assignment.rollbackStatus`. */
  readonly rollbackStatus?: TaskStatus | undefined;
  /** See `TaskDefinition.boundTo`. It also names the task itself while that is unswept. */
  readonly boundTo?: TaskIds | undefined;
  readonly runAtMs: number;
  /** Milliseconds since the epoch; 0 for none. */
  readonly deadlineAtMs: number;
}

/**
 * A task's position in its line. Smaller starts first. Digits compare with each other as text, and with a sequence as
 * a number, which is always larger.
 */
export type Place = number | string;

export function placeOf(task: StoredPendingTask): Place {
  return task.place ?? task.sequence;
}

/** The place at the back of a rank for a submission of the entry at `index`, as in listing.lua. */
export function placeOfSubmission(rank: number, index: number, position: number): string {
  const padded = (value: number, length: number): string => String(value).padStart(length, "0");
  return `1${padded(rank, 7)}1${padded(index, 12)}${padded(position, 6)}`;
}

export function rankOfPlace(place: string): number {
  return Number(place.slice(1, 8));
}

export function adjacentPlace(place: Place, step: 1 | -1): Place {
  return typeof place === "string" ? String(BigInt(place) + BigInt(step)) : place + step;
}

/** A pending task whose backoff is known to be set. */
export interface PendingTask extends StoredPendingTask {
  readonly backoff: Backoff;
}

/**
 * Converts a newly submitted task.
 * @throws Error if it has no backoff, which means that its defaults were never resolved
 */
export function pendingFromDefinition(task: TaskDefinition, sequence: number): PendingTask {
  return {
    id: task.id,
    type: task.type,
    queue: task.queue,
    priority: task.priority,
    sequence,
    place: undefined,
    attempts: 0,
    maxAttempts: task.maxAttempts,
    backoff: requireBackoff(task.id, task.backoff),
    timeoutMs: task.timeoutMs,
    requires: task.requires,
    concurrencyKey: task.concurrencyKey,
    uses: task.uses,
    debounceKey: undefined,
    losses: 0,
    lapses: 0,
    resumed: undefined,
    mutable: undefined,
    rollbackStatus: undefined,
    boundTo: task.boundTo,
    runAtMs: task.runAtMs,
    deadlineAtMs: deadlineAtMs(task),
  };
}

/** Converts a task read from Redis. @throws Error if it has no backoff */
export function pendingFromRedis(task: StoredPendingTask): PendingTask {
  return { ...task, backoff: requireBackoff(task.id, task.backoff) };
}

/** A released task returns to its original position, and the released attempt does not count. */
export function pendingFromRelease(
  { assignment }: RunningTask,
  { reason, unstarted }: Pick<Release, "reason" | "unstarted">,
): PendingTask {
  // A resumed task costs its worker a read. Marking unstarted tasks would slow it, so it would return even more.
  const resumed = assignment.resumed === true || unstarted !== true;
  // A listed task can gain variables or children while it is assigned. Only its definition in Redis shows that.
  const mutable = assignment.mutable === true || (!resumed && assignment.place !== undefined);
  return {
    id: assignment.taskId,
    type: assignment.type,
    queue: assignment.queue,
    priority: assignment.priority,
    sequence: assignment.sequence,
    place: assignment.place,
    attempts: assignment.attempt - 1,
    maxAttempts: assignment.maxAttempts,
    backoff: requireBackoff(assignment.taskId, assignment.backoff),
    timeoutMs: assignment.timeoutMs,
    requires: assignment.requires,
    concurrencyKey: assignment.concurrencyKey,
    uses: assignment.uses,
    debounceKey: assignment.debounceKey,
    losses: assignment.losses + (reason === AttemptOutcome.LOST ? 1 : 0),
    lapses: assignment.lapses + (reason === AttemptOutcome.LAPSED ? 1 : 0),
    resumed: resumed || undefined,
    mutable: mutable || undefined,
    rollbackStatus: assignment.rollbackStatus,
    boundTo: assignment.boundTo,
    runAtMs: assignment.runAtMs,
    deadlineAtMs: assignment.deadlineAtMs,
  };
}

function requireBackoff(id: string, backoff: Backoff | undefined): Backoff {
  if (backoff === undefined)
    throw new Error(`task ${id} has no backoff: its defaults were never resolved`);
  return backoff;
}
