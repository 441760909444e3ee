// A task as a client sees it: field for field as over HTTP (docs/reference/http-api.md), with dates for its times.
import { present } from "../resources/fields.js";
import {
  type AttemptOutcomeWord,
  outcomeName,
  statusName,
  type TaskStatusWord,
} from "../resources/task.js";
import {
  type AttemptRecord,
  type Backoff as WireBackoff,
  BackoffType,
  OnDependencyFailure,
  type Task as WireTask,
} from "../../gen/mesh/v1/task.js";
import type { Backoff } from "../../contract/task-types/index.js";

/** The state of a task. A failed task that is waiting to retry is `scheduled`. */
export type TaskStatus = TaskStatusWord;

export interface Task<Data = unknown, Result = unknown> {
  readonly id: string;
  readonly type: string;
  readonly data: Data;
  readonly queue: string;
  /** 0 to 9, 9 runs first. */
  readonly priority: number;
  readonly status: TaskStatus;
  /** Number of attempts started. */
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly createdAt: Date;
  readonly runAt: Date;
  readonly startedAt: Date | null;
  readonly finishedAt: Date | null;
  /** Node of the running or last attempt. */
  readonly workerId: string | null;
  /** Fencing token of the running or last attempt. */
  readonly fence: number | null;
  readonly result: Result | null;
  readonly error: { readonly name: string; readonly message: string } | null;
  /** Progress reported by the handler, 0 to 100. */
  readonly progress: number | null;
  /** The last 20 finished attempts, oldest first. */
  readonly history: readonly Attempt[];
  readonly backoff: Backoff | null;
  /** Time limit per attempt, in milliseconds. */
  readonly timeoutMs: number | null;
  readonly requires: readonly string[];
  readonly idempotencyKey: string | null;
  readonly schedule: string | null;
  /** Id of the task whose handler submitted this one. */
  readonly parent: string | null;
  readonly metadata: Readonly<Record<string, string>>;
  readonly deadlineAt: Date | null;
  readonly uniqueKey: string | null;
  readonly after: readonly string[];
  readonly onDependencyFailure: "cancel" | "run" | null;
  /** Unfinished tasks in `after`. */
  readonly waitsFor: readonly string[];
  /** Set if the caller may not read `data`, `result` and `metadata`, which then hold placeholders. */
  readonly payloadHidden?: true;
}

export interface Attempt {
  readonly attempt: number;
  readonly workerId: string | null;
  readonly fence: number;
  readonly startedAt: Date | null;
  readonly finishedAt: Date | null;
  readonly outcome: AttemptOutcomeWord;
  readonly error: string | null;
  readonly stack: string | null;
}

/** The types of `data` and `result` are the caller's claim. */
export function taskFrom<Data = unknown, Result = unknown>(
  wire: WireTask | undefined,
): Task<Data, Result> {
  const task = present(wire);
  const { error, after, onDependencyFailure } = task;
  const isRun = onDependencyFailure === OnDependencyFailure.RUN;
  return {
    id: task.id,
    type: task.type,
    data: valueOf(task.data) as Data,
    queue: task.queue,
    priority: task.priority,
    status: statusName[task.status],
    attempts: task.attempts,
    maxAttempts: task.maxAttempts,
    createdAt: new Date(task.createdAtMs),
    runAt: new Date(task.runAtMs),
    startedAt: dateOf(task.startedAtMs),
    finishedAt: dateOf(task.finishedAtMs),
    workerId: textOf(task.workerId),
    fence: task.fence === 0 ? null : task.fence,
    result: valueOf(task.result ?? "") as Result | null,
    error: error === undefined ? null : { name: error.name, message: error.message },
    progress: task.progress ?? null,
    history: task.history.map(attemptFrom),
    backoff: backoffFrom(task.backoff),
    timeoutMs: task.timeoutMs === 0 ? null : task.timeoutMs,
    requires: task.requires,
    idempotencyKey: textOf(task.idempotencyKey),
    schedule: textOf(task.schedule),
    parent: textOf(task.parent),
    metadata: task.metadata,
    deadlineAt: dateOf(task.deadlineAtMs),
    uniqueKey: textOf(task.uniqueKey),
    after,
    onDependencyFailure: after.length === 0 ? null : isRun ? "run" : "cancel",
    waitsFor: task.waitsFor,
    ...hiddenIn(task),
  };
}

export function hiddenIn({ payloadHidden }: Pick<WireTask, "payloadHidden">): {
  readonly payloadHidden?: true;
} {
  return payloadHidden === true ? { payloadHidden } : {};
}

/** @param text JSON text; empty: null */
export function valueOf(text: string): unknown {
  return text === "" ? null : JSON.parse(text);
}

export function dateOf(atMs: number | undefined): Date | null {
  return atMs === undefined ? null : new Date(atMs);
}

export function textOf(text: string): string | null {
  return text === "" ? null : text;
}

export function backoffFrom(backoff: WireBackoff | undefined): Backoff | null {
  if (backoff === undefined) return null;
  const { delayMs, maxMs, jitter } = backoff;
  const type = backoff.type === BackoffType.FIXED ? "fixed" : "exponential";
  return { type, delayMs, maxMs, jitter };
}

function attemptFrom(record: AttemptRecord): Attempt {
  return {
    attempt: record.attempt,
    workerId: textOf(record.workerId),
    fence: record.fence,
    startedAt: record.startedAtMs === 0 ? null : new Date(record.startedAtMs),
    finishedAt: new Date(record.finishedAtMs),
    outcome: outcomeName[record.outcome],
    error: textOf(record.error),
    stack: textOf(record.stack),
  };
}
