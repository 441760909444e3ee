// Classifies commands by whether they change Redis and how many tasks they touch.
import { itemCountOf } from "../../../contract/input/variable-rules.js";
import type { Command, CommandBatch, OperateCommand } from "../../../gen/mesh/v1/command.js";

/** Maximum tasks per Promote command, regardless of its limit. */
export const MAX_PROMOTED = 4_096;

/** Maximum tasks per Expire command, regardless of its limit. */
export const MAX_EXPIRED = 4_096;

/** Maximum tasks per Settle command, regardless of its limit. */
export const MAX_SETTLED = 1_000;

/**
 * The fraction of a command's limit that counts toward its cost. Most such commands touch few tasks, so one
 * should not push later entries out of the call.
 */
const EXPECTED_SHARE_OF_LIMIT = 1 / 16;

/** The client operations that change Redis. */
type TaskOperation = Extract<
  Command["kind"],
  { readonly $case: "cancel" | "retry" | "edit" | "drop" }
>;

/** Estimates how many tasks a batch changes, as a measure of its cost in Redis. */
export function estimateTaskCount(batch: CommandBatch | undefined): number {
  let count = 0;
  for (const { kind } of batch?.commands ?? []) {
    switch (kind?.$case) {
      case "submit":
        for (const { after } of kind.value.tasks) count += 1 + after.length;
        break;
      case "keep":
        count += kind.value.tasks.length;
        break;
      case "assign":
        count += kind.value.assignments.length;
        break;
      case "finish":
        count += kind.value.outcomes.length;
        break;
      case "recordSteps":
        count += kind.value.steps.length;
        break;
      case "writeVariables":
        for (const { write } of kind.value.writes) count += 1 + (write ? itemCountOf(write) : 0);
        break;
      case "transact":
        for (const { changes } of kind.value.transactions) count += Math.max(1, changes.length / 3);
        break;
      case "release":
        count += kind.value.releases.length;
        break;
      case "cancel":
      case "retry":
      case "edit":
      case "drop":
      case "overdue":
        count += kind.value.taskIds.length;
        break;
      case "settle":
        count += Math.min(kind.value.limit, MAX_SETTLED) * EXPECTED_SHARE_OF_LIMIT;
        break;
      case "expire":
        count += Math.min(kind.value.limit, MAX_EXPIRED) * EXPECTED_SHARE_OF_LIMIT;
        break;
      case "promote":
        count += Math.min(kind.value.limit, MAX_PROMOTED) * EXPECTED_SHARE_OF_LIMIT;
        break;
      case "operate":
        count += taskOperationOf(kind.value)?.value.taskIds.length ?? 0;
        break;
      case "putSchedule":
      case "deleteSchedule":
      case "fireSchedule":
      case "pauseSchedule":
      case "syncSchedules":
      case "resolveOccurrences":
      case "releaseHolds":
      case "drainNode":
      case "configureQueue":
      case "recordWorkers":
      case "declareTypes":
      case "activateVersion":
      case "transfer":
      case undefined:
        break;
    }
  }
  return count;
}

/** Whether Redis holds anything that the command changes. */
export function changesRedis({ kind }: Command): boolean {
  switch (kind?.$case) {
    case "putSchedule":
    case "deleteSchedule":
    case "fireSchedule":
    case "pauseSchedule":
    case "syncSchedules":
    case "resolveOccurrences":
    case "releaseHolds":
    case "drainNode":
    case "configureQueue":
    case "recordWorkers":
    case "declareTypes":
    case "activateVersion":
    case "transfer":
    case "edit": // An edit is valid only inside an operation.
    case undefined:
      return false;
    case "operate":
      return taskOperationOf(kind.value) !== undefined;
    case "submit":
    case "assign":
    case "finish":
    case "release":
    case "recordSteps":
    case "cancel":
    case "retry":
    case "promote":
    case "drop":
    case "expire":
    case "overdue":
    case "keep":
    case "writeVariables":
    case "transact":
    case "settle":
      return true;
  }
}

/** Returns the operation's command if it changes Redis. */
export function taskOperationOf({ command }: OperateCommand): TaskOperation | undefined {
  switch (command?.kind?.$case) {
    case "cancel":
    case "retry":
    case "edit":
    case "drop":
      return command.kind;
    default:
      return undefined;
  }
}
