// A task as HTTP shows it. The text is put together by hand: data and result are JSON text already,
// and are neither parsed nor written again.
import { deathReason } from "../node/api/death-reason.js";
import { outcomeName, statusName } from "../rpc/calls/task-words.js";
import type { ListTasksResponse } from "../gen/mesh/v1/task_service.js";
import type { ListTaskLogsResponse, TaskLogLine } from "../gen/mesh/v1/task_log.js";
import {
  type AttemptRecord,
  type Backoff,
  BackoffType,
  OnDependencyFailure,
  type Task,
  type TaskError,
} from "../gen/mesh/v1/task.js";

/** JSON text of a task. */
export function taskJson(task: Task): string {
  return `${openTaskJson(task)}}`;
}

/** The same without its closing brace, for what has more to say of the task. */
export function openTaskJson(task: Task): string {
  return `{"id":${quoted(task.id)},"type":${quoted(task.type)},"data":${task.data || "null"}${restJson(task)}`;
}

/** New tasks that were submitted together are alike but for what stands before: it is written once for them. */
let lastNew: { readonly task: Task; readonly text: string } | undefined;

function restJson(task: Task): string {
  if (!isNew(task)) return writtenRest(task);
  if (lastNew === undefined || !isAlike(lastNew.task, task)) {
    lastNew = { task: { ...task, data: "" }, text: writtenRest(task) };
  }
  return lastNew.text;
}

/** Of one that has not been started, and has neither keys nor lists. */
function isNew(task: Task): boolean {
  return (
    task.fence === 0 &&
    task.startedAtMs === undefined &&
    task.finishedAtMs === undefined &&
    task.result === undefined &&
    task.error === undefined &&
    task.progress === undefined &&
    task.payloadHidden !== true &&
    task.workerId === "" &&
    task.idempotencyKey === "" &&
    task.uniqueKey === "" &&
    task.history.length === 0 &&
    task.requires.length === 0 &&
    task.after.length === 0 &&
    Object.keys(task.metadata).length === 0
  );
}

/** Of new ones. */
function isAlike(one: Task, other: Task): boolean {
  return (
    one.createdAtMs === other.createdAtMs &&
    one.runAtMs === other.runAtMs &&
    one.deadlineAtMs === other.deadlineAtMs &&
    one.status === other.status &&
    one.attempts === other.attempts &&
    one.maxAttempts === other.maxAttempts &&
    one.priority === other.priority &&
    one.timeoutMs === other.timeoutMs &&
    one.queue === other.queue &&
    one.schedule === other.schedule &&
    one.parent === other.parent &&
    isSameBackoff(one.backoff, other.backoff)
  );
}

function isSameBackoff(one: Backoff | undefined, other: Backoff | undefined): boolean {
  return (
    one?.type === other?.type &&
    one?.delayMs === other?.delayMs &&
    one?.maxMs === other?.maxMs &&
    one?.jitter === other?.jitter
  );
}

function writtenRest(task: Task): string {
  const { error, progress, history } = task;
  return (
    `,"queue":${quoted(task.queue)},"priority":${task.priority}` +
    `,"status":"${statusName[task.status]}","attempts":${task.attempts}` +
    `,"maxAttempts":${task.maxAttempts},"createdAt":${time(task.createdAtMs)}` +
    `,"runAt":${time(task.runAtMs)},"startedAt":${time(task.startedAtMs)}` +
    `,"finishedAt":${time(task.finishedAtMs)},"workerId":${textOrNull(task.workerId)}` +
    `,"fence":${task.fence === 0 ? "null" : task.fence},"result":${task.result ?? "null"}` +
    `,"error":${error === undefined ? "null" : errorJson(error)}` +
    `,"progress":${progress ?? "null"},"history":[${history.map(attemptJson).join(",")}]` +
    `,"backoff":${backoffJson(task.backoff)}` +
    `,"timeoutMs":${task.timeoutMs === 0 ? "null" : task.timeoutMs}` +
    `,"requires":[${task.requires.map(quoted).join(",")}]` +
    `,"idempotencyKey":${textOrNull(task.idempotencyKey)}` +
    `,"schedule":${textOrNull(task.schedule)},"parent":${textOrNull(task.parent)}` +
    `,"metadata":${JSON.stringify(task.metadata)},"deadlineAt":${time(task.deadlineAtMs)}` +
    `,"uniqueKey":${textOrNull(task.uniqueKey)},${dependenciesJson(task)}${hiddenJson(task)}`
  );
}

/** A field behind others, where data and result are not for the caller. */
export function hiddenJson({ payloadHidden }: Pick<Task, "payloadHidden">): string {
  return payloadHidden === true ? ',"payloadHidden":true' : "";
}

/** How a page of tasks ends, as fields of a JSON object: where to go on, and how many were looked through. */
export function pageEnd({ nextCursor, searched }: ListTasksResponse): string {
  const next = nextCursor === "" ? "null" : JSON.stringify(nextCursor);
  return `"nextCursor":${next},"searched":${searched}`;
}

function dependenciesJson({ after, onDependencyFailure, waitsFor }: Task): string {
  if (after.length === 0) return '"after":[],"onDependencyFailure":null,"waitsFor":[]';
  const policy = onDependencyFailure === OnDependencyFailure.RUN ? "run" : "cancel";
  return (
    `"after":[${after.map(quoted).join(",")}],"onDependencyFailure":"${policy}"` +
    `,"waitsFor":[${waitsFor.map(quoted).join(",")}]`
  );
}

// Most strings of a task are plain names: worth not going through JSON.stringify for.
const PLAIN = /^[\w.:-]*$/;

function quoted(text: string): string {
  return PLAIN.test(text) ? `"${text}"` : JSON.stringify(text);
}

function textOrNull(text: string): string {
  return text === "" ? "null" : quoted(text);
}

/** Tasks that were submitted together share their times, and writing one takes longer than the rest of a task. */
let lastTime = { ms: 0, text: isoTime(0) };

function time(ms: number | undefined): string {
  if (ms === undefined) return "null";
  if (ms !== lastTime.ms) lastTime = { ms, text: isoTime(ms) };
  return lastTime.text;
}

function isoTime(ms: number): string {
  return `"${new Date(ms).toISOString()}"`;
}

function errorJson({ name, message }: TaskError): string {
  return JSON.stringify({ name, message });
}

function attemptJson(record: AttemptRecord): string {
  return (
    `{"attempt":${record.attempt},"workerId":${textOrNull(record.workerId)}` +
    `,"fence":${record.fence},"startedAt":${record.startedAtMs === 0 ? "null" : time(record.startedAtMs)}` +
    `,"finishedAt":${time(record.finishedAtMs)},"outcome":"${outcomeName[record.outcome]}"` +
    `,"error":${record.error === "" ? "null" : JSON.stringify(record.error)}` +
    `,"stack":${record.stack === "" ? "null" : JSON.stringify(record.stack)}}`
  );
}

/** JSON text of a backoff. */
export function backoffJson(backoff: Backoff | undefined): string {
  if (backoff === undefined) return "null";
  const { delayMs, maxMs, jitter } = backoff;
  const type = backoff.type === BackoffType.FIXED ? "fixed" : "exponential";
  return `{"type":"${type}","delayMs":${delayMs},"maxMs":${maxMs},"jitter":${jitter}}`;
}

/** JSON text of a dead task: the task, and in one word why it is dead. */
export function deadLetterJson(task: Task): string {
  return `${openTaskJson(task)},"reason":"${deathReason(task)}"}`;
}

/** A page of what handlers wrote, as JSON text: fields are taken over as they are, not parsed. */
export function logJson({ lines, nextCursor }: ListTaskLogsResponse): string {
  const next = nextCursor === "" ? "null" : JSON.stringify(nextCursor);
  return `{"lines":[${lines.map(lineJson).join(",")}],"nextCursor":${next}}`;
}

function lineJson({ atMs, attempt, level, message, fields }: TaskLogLine): string {
  const head = { at: new Date(atMs).toISOString(), attempt, level, message };
  return `${JSON.stringify(head).slice(0, -1)},"fields":${fields === "" ? "null" : fields}}`;
}
