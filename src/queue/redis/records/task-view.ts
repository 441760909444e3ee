// Puts stored pieces together into what callers know: Task and StoredPendingTask.
import {
  AttemptOutcome,
  TaskStatus,
  type Task,
  type TaskDefinition,
} from "../../../gen/mesh/v1/task.js";
import type { StoredPendingTask } from "../../task/pending-task.js";
import { assembleTask } from "../../task/task-from-log.js";
import { definitionOf, type RunState } from "./run-state.js";

/** Attempts that a task shows, the last ones. */
const MAX_HISTORY = 20;

/** A task as a client sees it; `definition` with its data, `result` as stored wherever it is. */
export function taskView(
  state: RunState,
  definition: TaskDefinition,
  result: string | undefined,
): Task {
  return assembleTask(definition, {
    queue: state.queue,
    priority: state.priority,
    status: state.status,
    attempts: state.attempts,
    runAtMs: state.runAtMs,
    startedAtMs: state.startedAtMs === 0 ? undefined : state.startedAtMs,
    finishedAtMs: state.finishedAtMs === 0 ? undefined : state.finishedAtMs,
    workerId: state.workerId,
    fence: state.fence,
    result,
    error: state.error,
    history: historyOf(state),
    suspension: state.suspension,
    children: state.options.children,
    deadlineAtMs: state.options.deadlineAtMs === 0 ? undefined : state.options.deadlineAtMs,
    waitsFor: state.status === TaskStatus.SCHEDULED ? [...state.options.waitsFor] : [],
  });
}

/** A pending task as the leader needs it. */
export function pendingTask(state: RunState): StoredPendingTask {
  const definition = definitionOf(state);
  return {
    id: definition.id,
    type: definition.type,
    queue: state.queue,
    priority: state.priority,
    sequence: state.sequence,
    attempts: state.attempts,
    maxAttempts: definition.maxAttempts,
    backoff: definition.backoff,
    timeoutMs: definition.timeoutMs,
    requires: definition.requires,
    concurrencyKey: definition.concurrencyKey,
    losses: state.losses,
    lapses: state.lapses,
    resumed: state.history.length > 0 || undefined,
    mutable: definition.edited === true || definition.debounce !== undefined || undefined,
    runAtMs: state.runAtMs,
    deadlineAtMs: state.options.deadlineAtMs,
  };
}

/** A completed attempt is not stored in the history: the state says all of it already. */
function historyOf(state: RunState): Task["history"] {
  const history = [...state.history];
  if (state.status === TaskStatus.COMPLETED) {
    history.push({
      attempt: state.attempts,
      workerId: state.workerId,
      fence: state.fence,
      startedAtMs: state.startedAtMs,
      finishedAtMs: state.finishedAtMs,
      outcome: AttemptOutcome.COMPLETED,
      error: "",
      endedIndex: 0,
      stack: "",
    });
  }
  return history.slice(-MAX_HISTORY);
}
