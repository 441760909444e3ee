// Assembles Task and StoredPendingTask values from their stored parts.
import {
  AttemptOutcome,
  TaskStatus,
  type Task,
  TaskDefinition,
} from "../../../gen/mesh/v1/task.js";
import type { StoredPendingTask } from "../../task/pending-task.js";
import { assembleTask } from "../../task/task-from-log.js";
import { decodeRunState, definitionOf, hasStopped, type RunState } from "./run-state.js";

/** A task shows only this many of its most recent attempts. */
const MAX_HISTORY = 20;

/** A task as a client sees it. The caller loads `definition` with its data, and `result`. */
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
    suspension:
      state.suspension && state.listing
        ? { ...state.suspension, blockingChildren: state.listing.blockers }
        : state.suspension,
    children: state.options.children,
    rollback: rollbackOf(state),
    hasUndos: state.finishedAtMs === 0 ? state.options.hasUndos : undefined,
    stopped: hasStopped(state) || undefined,
    externalId: state.listing?.externalId,
    deadlineAtMs: state.options.deadlineAtMs === 0 ? undefined : state.options.deadlineAtMs,
    waitsFor: state.status === TaskStatus.SCHEDULED ? [...state.options.waitsFor] : [],
  });
}

function rollbackOf({ status, options: { rollback } }: RunState): Task["rollback"] {
  if (rollback === undefined) return undefined;
  const openState =
    status === TaskStatus.DEAD || status === TaskStatus.CANCELLED ? "failed" : "active";
  const state = rollback.isActive ? openState : "finished";
  return { state, status: rollback.status, fence: rollback.fence };
}

/** The `waitingFor` of a stored state, or "" if the task is not scheduled. */
export function storedWaitReason(bytes: Buffer): string {
  const state = decodeRunState(bytes);
  return taskView(state, definitionOf(state), undefined).waitingFor ?? "";
}

/** A pending task as the leader needs it. */
export function pendingTask(state: RunState): StoredPendingTask {
  // It needs none of the fields that are abbreviated.
  const definition = TaskDefinition.decode(state.definition);
  return {
    id: definition.id,
    type: definition.type,
    queue: state.queue,
    priority: state.priority,
    sequence: state.sequence,
    place: state.listing?.place || undefined,
    attempts: state.attempts,
    maxAttempts: definition.maxAttempts,
    backoff: definition.backoff,
    timeoutMs: definition.timeoutMs,
    requires: definition.requires,
    concurrencyKey: definition.concurrencyKey,
    uses: definition.uses,
    debounceKey: definition.debounce?.key,
    losses: state.losses,
    lapses: state.lapses,
    resumed: state.history.length > 0 || undefined,
    mutable: definition.edited === true || definition.debounce !== undefined || undefined,
    rollbackStatus: state.options.rollback?.status,
    boundTo: state.options.isUnswept
      ? { ids: [definition.id, ...(definition.boundTo?.ids ?? [])] }
      : definition.boundTo,
    runAtMs: state.runAtMs,
    deadlineAtMs: state.options.deadlineAtMs,
  };
}

/** A completed attempt is not stored in the history, so it is rebuilt from the state. */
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
