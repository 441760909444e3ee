// Classifies commands by whether they change Redis and how many tasks they touch.
import { itemCountOf, bytesOf } from "../../../contract/input/variable-rules.js";
import type {
  Command,
  CommandBatch,
  OperateCommand,
  Finish,
} from "../../../gen/mesh/v1/command.js";
import { submissionsOf } from "../../state/definition-rules.js";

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

/** These change only the tables of the nodes. An edit is valid only inside an operation. */
const SKIPPED_KINDS = [
  "putSchedule",
  "deleteSchedule",
  "fireSchedule",
  "pauseSchedule",
  "syncSchedules",
  "resolveOccurrences",
  "releaseHolds",
  "drainNode",
  "configureQueue",
  "configureLimit",
  "recordWorkers",
  "declareTypes",
  "changeTokens",
  "activateVersion",
  "transfer",
  "edit",
] as const;
const SKIPPED: ReadonlySet<string> = new Set(SKIPPED_KINDS);

export type RedisCommand = Exclude<
  Command["kind"],
  { $case: (typeof SKIPPED_KINDS)[number] } | undefined
>;

/** The commands of a batch that change something in Redis. */
export function redisCommandsOf(batch: CommandBatch | undefined): RedisCommand[] {
  return (batch?.commands ?? []).map(({ kind }) => kind).filter(changesRedis);
}

function changesRedis(kind: Command["kind"]): kind is RedisCommand {
  if (kind?.$case === "operate") return taskOperationOf(kind.value) !== undefined;
  return kind !== undefined && !SKIPPED.has(kind.$case);
}

/** Estimates how many tasks a batch changes, and sums the length of its potentially large text fields. */
export function costOf(batch: CommandBatch | undefined): { tasks: number; textLength: number } {
  let count = 0;
  let textLength = 0;
  for (const kind of redisCommandsOf(batch)) {
    switch (kind.$case) {
      case "submit":
        for (const { after, data } of kind.value.tasks) {
          count += 1 + after.length;
          textLength += data.length;
        }
        break;
      case "keep":
        count += kind.value.tasks.length;
        break;
      case "assign":
        count += kind.value.assignments.length;
        break;
      case "finish":
        count += kind.value.outcomes.length;
        for (const finish of kind.value.outcomes) textLength += resultLength(finish);
        break;
      case "recordSteps":
        count += kind.value.steps.length;
        for (const { value } of kind.value.steps) textLength += value.length;
        break;
      case "writeVariables":
        for (const { write } of kind.value.writes) {
          count += 1 + (write ? itemCountOf(write) : 0);
          textLength += write ? bytesOf(write) : 0;
        }
        break;
      case "transact":
        for (const { changes, ending } of kind.value.transactions) {
          count += Math.max(1, changes.length / 3);
          for (const change of changes)
            if (change.kind?.$case === "each") count += change.kind.value.limit;
          if (ending?.$case === "finish") textLength += resultLength(ending.value);
          for (const { task } of submissionsOf(changes)) textLength += task?.value.data.length ?? 0;
        }
        break;
      case "release":
        count += kind.value.releases.length;
        break;
      case "cancel":
      case "retry":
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
      case "operate": {
        const inner = taskOperationOf(kind.value);
        count += inner?.value.taskIds.length ?? 0;
        if (inner?.$case === "retry") {
          const { failed, ancestors, resolution } = inner.value;
          count += (failed?.descendantIds.length ?? 0) + (ancestors?.ids.length ?? 0);
          textLength += resolution?.value.length ?? 0;
        }
        break;
      }
    }
  }
  return { tasks: count, textLength };
}

function resultLength({ outcome }: Finish): number {
  return outcome?.$case === "completed" ? outcome.value.length : 0;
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
