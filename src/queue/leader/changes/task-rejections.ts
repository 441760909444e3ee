// Turns the reasons for which Redis rejects a change to one task into errors.
import { QueueError, taskNotFound } from "../../../contract/errors.js";
import { isTerminal } from "../../../contract/resources/task.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { OperationResponse, Rejection } from "../../redis/operation-reader.js";
import { REJECTION } from "../../redis/records/layouts.js";
import { definitionOf, type RunState } from "../../redis/records/run-state.js";
import { unknownStepError } from "../../task/step-rules.js";

export interface RejectedChange {
  readonly action: "cancel" | "retry" | "edit" | "delete";
  readonly id: string;
  readonly fromStep?: string | undefined;
  readonly hasData?: boolean;
}

export function rejectionError(
  rejection: Rejection,
  { action, id, fromStep = "" }: RejectedChange,
  { previousStatus, uniqueKeyOwner: holder }: OperationResponse,
): QueueError {
  const status = TaskStatus[previousStatus].toLowerCase();
  const other = holder === undefined ? "another unfinished task" : `unfinished task ${holder}`;
  switch (rejection) {
    case REJECTION.NO_TASK:
      return taskNotFound(id);
    case REJECTION.FINISHED:
      return new QueueError(
        "already_ended",
        `task ${id} is ${status} and cannot be ${action === "edit" ? "edited" : "cancelled"}`,
      );
    case REJECTION.NOT_FAILED:
      return new QueueError(
        "not_retryable",
        `only a dead or cancelled task can be retried, and ${id} is ${status}`,
      );
    case REJECTION.OUTDATED_DATA:
      return new QueueError(
        "not_retryable",
        `a later task had newer data for the debounce key of ${id}: retry that task, or submit a new one`,
        { field: "debounce" },
      );
    case REJECTION.UNIQUE_KEY_HELD:
      return new QueueError(
        "not_retryable",
        `${other} has the uniqueKey of ${id}: retry after it finishes`,
        { field: "uniqueKey" },
      );
    case REJECTION.DEBOUNCE_KEY_HELD:
      return new QueueError(
        "not_retryable",
        `${other} has the debounce key of ${id}: retry after it finishes`,
        { field: "debounce" },
      );
    case REJECTION.UNKNOWN_STEP:
      return unknownStepError(id, fromStep);
    case REJECTION.HAS_FOLLOW_UP:
      return new QueueError(
        "not_editable",
        `task ${holder} follows ${id} with the same debounce key and runs last: edit its data instead`,
        { field: "data" },
      );
    case REJECTION.RUNNING:
      return new QueueError(
        "not_editable",
        `task ${id} is running and cannot be edited: cancel it and submit another`,
      );
    case REJECTION.SUSPENDED:
      return new QueueError(
        "not_editable",
        `task ${id} is suspended until a sleep, event or child wakes it: omit delayMs and runAt`,
      );
    case REJECTION.NOT_DELETABLE:
      return new QueueError(
        "not_deletable",
        `task ${id} is ${status}: cancel it first, or let it finish`,
      );
    // A cancellation reports this only if the task has been removed since.
    case REJECTION.ROLLING_BACK:
      return taskNotFound(id);
    case REJECTION.STILL_NEEDED:
      return new QueueError(
        "not_deletable",
        `task ${id} is still needed by its parent, a child or a dependent task: let that finish, or cancel and delete it first`,
      );
  }
}

/** Infers the reason if the response has none: its task was erased, or its entry predates the rule REJECTION_REASONS. */
export async function inferRejection(
  { action, id, fromStep, hasData = false }: RejectedChange,
  { previousStatus: status, uniqueKeyOwner: holder }: OperationResponse,
  readState: () => Promise<RunState | undefined>,
): Promise<Rejection> {
  if (status === TaskStatus.UNSPECIFIED) return REJECTION.NO_TASK;
  switch (action) {
    case "cancel":
      return REJECTION.FINISHED;
    case "delete":
      return isTerminal(status) ? REJECTION.STILL_NEEDED : REJECTION.NOT_DELETABLE;
    case "edit":
      if (isTerminal(status)) return REJECTION.FINISHED;
      if (hasData && (holder ?? id) !== id) return REJECTION.HAS_FOLLOW_UP;
      return status === TaskStatus.RUNNING ? REJECTION.RUNNING : REJECTION.SUSPENDED;
    case "retry":
      if (status !== TaskStatus.DEAD && status !== TaskStatus.CANCELLED)
        return REJECTION.NOT_FAILED;
      return inferFromState(await readState(), fromStep !== undefined && holder === undefined);
  }
}

function inferFromState(state: RunState | undefined, mayLackStep: boolean): Rejection {
  if (state?.options.isOutdated === true) return REJECTION.OUTDATED_DATA;
  if (mayLackStep) return REJECTION.UNKNOWN_STEP;
  return state && definitionOf(state).debounce
    ? REJECTION.DEBOUNCE_KEY_HELD
    : REJECTION.UNIQUE_KEY_HELD;
}
