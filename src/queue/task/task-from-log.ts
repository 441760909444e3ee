// Builds a task from its definition in the log and its current state.
import type { Complete } from "../../contract/resources/fields.js";
import { frameworkOf, PARENT_DELAY_MS, RETRIES_KEY } from "../../contract/jobs.js";
import type { WaitReason } from "../../contract/resources/task.js";
import {
  AttemptOutcome,
  type Task,
  type TaskDefinition,
  TaskStatus,
} from "../../gen/mesh/v1/task.js";
import { deadlineAtMs } from "../state/definition-rules.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { payloadText } from "../../wire/payload.js";

/** The fields that can change after submission. */
type TaskState = Omit<Task, keyof TaskDefinition> & Pick<Task, "queue" | "priority" | "runAtMs">;

export function assembleTask(definition: TaskDefinition, state: TaskState): Task {
  return {
    id: definition.id,
    type: definition.type,
    data: payloadText(definition.data),
    queue: state.queue,
    priority: state.priority,
    status: state.status,
    attempts: state.attempts,
    maxAttempts: definition.maxAttempts,
    createdAtMs: definition.createdAtMs,
    runAtMs: state.runAtMs,
    startedAtMs: state.startedAtMs,
    finishedAtMs: state.finishedAtMs,
    workerId: state.workerId,
    fence: state.fence,
    result: state.result,
    error: state.error,
    progress: state.progress,
    progressData: state.progressData,
    history: state.history,
    suspension: state.suspension,
    rollback: state.rollback,
    hasUndos: state.hasUndos,
    stopped: state.stopped,
    backoff: definition.backoff,
    timeoutMs: definition.timeoutMs,
    requires: definition.requires,
    idempotencyKey: definition.idempotencyKey,
    deadlineAtMs: state.deadlineAtMs,
    uniqueKey: definition.uniqueKey,
    after: definition.after,
    onDependencyFailure: definition.onDependencyFailure,
    waitsFor: state.waitsFor,
    schedule: definition.schedule,
    parent: definition.parent,
    children: state.children,
    externalId: state.externalId,
    waitingFor: state.status === TaskStatus.SCHEDULED ? waitReasonOf(definition, state) : undefined,
    metadata: definition.metadata,
    concurrencyKey: definition.concurrencyKey,
    uses: definition.uses,
    debounce: definition.debounce,
    retention: definition.retention,
    keyScope: definition.keyScope,
    onDead: definition.onDead,
    onParentFailure: definition.onParentFailure,
    alertFor: definition.alertFor,
  } satisfies Complete<
    Omit<Task, "job" | "unopened" | "payloadHidden" | "valuesOmitted" | "revision">
  >;
}

/** Why a task is scheduled. Among parallel waits, those that time alone does not end take precedence. */
function waitReasonOf(definition: TaskDefinition, state: TaskState): WaitReason {
  const { suspension, waitsFor, history, error } = state;
  if (waitsFor.length > 0) return "dependencies";
  if (suspension !== undefined) {
    const { children, events, sleeps, retries, wakeAtMs } = suspension;
    if (children) return "children";
    if (events.length > 0) return "event";
    if (retries.length > 0) return "retry";
    if (sleeps.length > 0) return "sleep";
    // It is parked until a transaction releases it.
    if (wakeAtMs === undefined) return "event";
  }
  const isUnlistedJob = state.externalId === undefined && frameworkOf(definition) === "bullmq";
  if (isUnlistedJob && state.runAtMs - definition.createdAtMs > PARENT_DELAY_MS) return "children";
  const outcome = history.at(-1)?.outcome;
  if (outcome === undefined) return RETRIES_KEY in definition.metadata ? "retry" : "delay";
  if (outcome === AttemptOutcome.LOST || outcome === AttemptOutcome.LAPSED) return "retry";
  const hasFailed = outcome === AttemptOutcome.FAILED || outcome === AttemptOutcome.TIMED_OUT;
  // A manual retry clears the error, and has no backoff.
  return hasFailed && error !== undefined ? "retry" : "delay";
}

/** The task right after its submission, or while it runs. */
export function taskFromLog(
  definition: TaskDefinition,
  running: RunningTask | undefined,
  nowMs: number,
): Task {
  return assembleTask(definition, {
    queue: definition.queue,
    priority: definition.priority,
    status: running === undefined ? waitingStatus(definition, nowMs) : TaskStatus.RUNNING,
    attempts: running?.assignment.attempt ?? 0,
    runAtMs: definition.runAtMs,
    startedAtMs: running?.assignedAtMs,
    workerId: running?.nodeId ?? "",
    fence: running?.fence ?? 0,
    history: [],
    deadlineAtMs: deadlineAtMs(definition) || undefined,
    waitsFor: running === undefined ? definition.after : [],
  });
}

function waitingStatus(definition: TaskDefinition, nowMs: number): TaskStatus {
  const isWaiting = definition.after.length > 0 || definition.runAtMs > nowMs;
  return isWaiting ? TaskStatus.SCHEDULED : TaskStatus.PENDING;
}

/**
 * Whether two new tasks differ only in fields that the caller restores from its own request (see
 * `SubmitTaskResult.like`). A new field may join that list only if released clients cannot set it.
 */
export function hasSameSharedFields(first: TaskDefinition, second: TaskDefinition): boolean {
  return (
    first.createdAtMs === second.createdAtMs &&
    first.runAtMs === second.runAtMs &&
    first.deadlineMs === second.deadlineMs &&
    first.queue === second.queue &&
    first.priority === second.priority &&
    first.maxAttempts === second.maxAttempts &&
    first.timeoutMs === second.timeoutMs &&
    first.parent === second.parent &&
    first.after.length === 0 &&
    second.after.length === 0 &&
    first.keyScope === second.keyScope &&
    first.onDead === second.onDead &&
    first.onParentFailure === second.onParentFailure &&
    first.debounce === second.debounce &&
    first.uses === second.uses &&
    first.retention?.completedMs === second.retention?.completedMs &&
    first.retention?.deadMs === second.retention?.deadMs &&
    // All default backoffs share one object. A caller that sets its own gets full tasks in the response.
    first.backoff === second.backoff
  );
}
