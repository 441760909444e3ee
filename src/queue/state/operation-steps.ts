// Splits an entry into the steps that take effect. Duplicate and expired operations are omitted.
import type {
  Command,
  CommandBatch,
  OperateCommand,
  SyncSchedulesCommand,
} from "../../gen/mesh/v1/command.js";
import { QueueControls } from "../../gen/mesh/v1/queue.js";
import {
  DeleteScheduleResponse,
  PauseScheduleResponse,
  PutScheduleResponse,
  SyncSchedulesResponse,
} from "../../gen/mesh/v1/schedule_service.js";
import { NO_LIMITS, type QueueTable } from "./queue-table.js";
import type { ScheduleTable } from "./schedule-table.js";

/** What a command does: its own kind, or that of the command inside an operation. */
export function innerKind({ kind }: Command): Command["kind"] {
  return kind?.$case === "operate" ? kind.value.command?.kind : kind;
}

/** Commands that are applied together, and the operation that they belong to. */
export interface Step {
  readonly batch: CommandBatch;
  readonly operationId: string | undefined;
}

/** @param begin records an operation and returns whether it takes effect */
export function* stepsOf(
  batch: CommandBatch,
  begin: (operate: OperateCommand) => boolean,
): Generator<Step, void, void> {
  const { atMs, commands } = batch;
  if (!commands.some(({ kind }) => kind?.$case === "operate")) {
    yield { batch, operationId: undefined };
    return;
  }
  let plainCommands: Command[] = [];
  for (const command of commands) {
    if (command.kind?.$case !== "operate") {
      plainCommands.push(command);
      continue;
    }
    if (plainCommands.length > 0)
      yield { batch: { atMs, commands: plainCommands }, operationId: undefined };
    plainCommands = [];
    const operate = command.kind.value;
    if (!begin(operate) || operate.command === undefined) continue;
    yield { batch: { atMs, commands: [operate.command] }, operationId: operate.operation?.id };
  }
  if (plainCommands.length > 0)
    yield { batch: { atMs, commands: plainCommands }, operationId: undefined };
}

// Computes the response to an operation from the replicated tables. It is fixed when the operation takes
// effect, so a resend gets the same response despite later changes.

interface Tables {
  readonly queues: QueueTable;
  readonly schedules: ScheduleTable;
}

/**
 * Call this before applying the command, and call the returned function afterwards.
 *
 * @returns undefined if the response does not come from the tables
 */
export function pendingResponse(
  { queues, schedules }: Tables,
  { commands: [command] }: CommandBatch,
): (() => Uint8Array) | undefined {
  const kind = command?.kind;
  switch (kind?.$case) {
    case "configureQueue": {
      const { name } = kind.value;
      const defaultControls = { name, paused: false, limits: NO_LIMITS, configured: undefined };
      return () => QueueControls.encode(queues.get(name) ?? defaultControls).finish();
    }
    case "putSchedule": {
      const name = kind.value.schedule?.name ?? "";
      const created = schedules.get(name) === undefined;
      return () => PutScheduleResponse.encode({ schedule: schedules.get(name), created }).finish();
    }
    case "pauseSchedule": {
      const { name } = kind.value;
      return () => PauseScheduleResponse.encode({ schedule: schedules.get(name) }).finish();
    }
    case "syncSchedules":
      return pendingSyncResponse(schedules, kind.value);
    case "deleteSchedule": {
      const schedule = schedules.get(kind.value.name);
      return () => DeleteScheduleResponse.encode({ schedule }).finish();
    }
    default:
      return undefined;
  }
}

/** The response is empty if the sync would exceed the table's capacity. */
function pendingSyncResponse(
  schedules: ScheduleTable,
  command: SyncSchedulesCommand,
): () => Uint8Array {
  if (!schedules.hasCapacityFor(command)) return () => new Uint8Array();
  const names = command.puts.map(({ schedule }) => schedule?.name ?? "").sort();
  const before = new Map(names.map((name) => [name, schedules.get(name)]));
  const created = names.filter((name) => before.get(name) === undefined);
  const deleted = command.deletedNames.toSorted();
  return () => {
    const updated = names.filter((name) => {
      const record = before.get(name);
      return record !== undefined && record !== schedules.get(name);
    });
    const response = { owner: command.owner, created, updated, deleted };
    return SyncSchedulesResponse.encode(response).finish();
  };
}
