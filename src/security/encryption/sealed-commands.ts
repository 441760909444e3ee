// Encrypts the handler inputs and outputs in commands before they enter the log. Nothing derived from the log
// then has the plaintext, including node tables, snapshots and Redis.
import type {
  Command,
  CommandBatch,
  Dead,
  Finish,
  OperateCommand,
  PutScheduleCommand,
  QueueVariableWrite,
  Release,
} from "../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { mapErrorTexts } from "./error-texts.js";
import {
  FIELD,
  givenPlace,
  metadataField,
  noticePlace,
  stepField,
  taskPlace,
  variablePlace,
} from "./sealed-text.js";
import type { Seals } from "./seals.js";
import { payloadText } from "../../wire/payload.js";

export function sealedBatch({ atMs, commands }: CommandBatch, seals: Seals): CommandBatch {
  return { atMs, commands: commands.map(({ kind }) => ({ kind: sealedKind(kind, seals) })) };
}

function sealedKind(kind: Command["kind"], seals: Seals): Command["kind"] {
  switch (kind?.$case) {
    case "submit": {
      if (!seals.isOn) return kind;
      const tasks = kind.value.tasks.map((task) => sealedDefinition(task, seals));
      return { $case: "submit", value: { tasks } };
    }
    case "finish": {
      const outcomes = kind.value.outcomes.map((finish) => sealedFinish(finish, seals));
      return { $case: "finish", value: { outcomes } };
    }
    case "release": {
      const releases = kind.value.releases.map((release) => sealedRelease(release, seals));
      return { $case: "release", value: { releases } };
    }
    case "recordSteps": {
      if (!seals.isOn) return kind;
      const steps = kind.value.steps.map((step) => ({
        ...step,
        value: seals.seal(step.value, taskPlace(step.taskId, stepField(step))),
      }));
      return { $case: "recordSteps", value: { steps } };
    }
    case "writeVariables": {
      if (!seals.isOn) return kind;
      const writes = kind.value.writes.map((write) => sealedWrite(write, seals));
      return { $case: "writeVariables", value: { writes } };
    }
    case "edit": {
      const { data, dataOwner: owner } = kind.value;
      if (data === undefined) return kind;
      return {
        $case: "edit",
        value: { ...kind.value, data: seals.seal(data, { owner, field: FIELD.data }) },
      };
    }
    case "putSchedule":
      return { $case: "putSchedule", value: sealedPut(kind.value, seals) };
    case "syncSchedules": {
      const puts = kind.value.puts.map((put) => sealedPut(put, seals));
      return { $case: "syncSchedules", value: { ...kind.value, puts } };
    }
    case "operate":
      return { $case: "operate", value: sealedOperation(kind.value, seals) };
    // Copied from Redis, so already encrypted.
    case "keep":
      return kind;
    // These contain no handler data.
    case "assign":
    case "cancel":
    case "retry":
    case "promote":
    case "configureQueue":
    case "drop":
    case "expire":
    case "overdue":
    case "settle":
    case "drainNode":
    case "deleteSchedule":
    case "fireSchedule":
    case "pauseSchedule":
    case "resolveOccurrences":
    case "declareTypes":
    case "activateVersion":
    case "transfer":
    case undefined:
      return kind;
  }
}

function sealedOperation(operate: OperateCommand, seals: Seals): OperateCommand {
  const { command } = operate;
  if (command === undefined) return operate;
  return { ...operate, command: { kind: sealedKind(command.kind, seals) } };
}

/** Tasks from a schedule carry its template, which is already encrypted. */
function sealedDefinition(task: TaskDefinition, seals: Seals): TaskDefinition {
  const metadata = Object.entries(task.metadata).map(([name, text]) => [
    name,
    seals.seal(text, givenPlace(task, metadataField(name))),
  ]);
  return {
    ...task,
    data: seals.seal(payloadText(task.data), givenPlace(task, FIELD.data)),
    metadata: Object.fromEntries(metadata) as Record<string, string>,
  };
}

function sealedWrite({ id, queue, write }: QueueVariableWrite, seals: Seals): QueueVariableWrite {
  const { conditions = [], changes = [], notices = [] } = write ?? {};
  return {
    id,
    queue,
    write: {
      conditions,
      changes: changes.map((change) => {
        const { taskId, key, value } = change;
        return { ...change, value: value && seals.seal(value, variablePlace(queue, taskId, key)) };
      }),
      notices: notices.map((notice) => seals.seal(notice, noticePlace(queue))),
    },
  };
}

function sealedPut(put: PutScheduleCommand, seals: Seals): PutScheduleCommand {
  const { schedule } = put;
  if (schedule?.task === undefined || !seals.isOn) return put;
  const sealed = sealedDefinition({ ...schedule.task, schedule: schedule.name }, seals);
  return {
    ...put,
    schedule: { ...schedule, task: { ...sealed, schedule: schedule.task.schedule } },
  };
}

function sealedFinish(finish: Finish, seals: Seals): Finish {
  const { taskId, outcome } = finish;
  switch (outcome?.$case) {
    case "completed": {
      if (!seals.isOn) return finish;
      const value = seals.seal(outcome.value, taskPlace(taskId, FIELD.result));
      return { ...finish, outcome: { $case: "completed", value } };
    }
    case "retry": {
      const value = { ...outcome.value, ...sealedFailure(taskId, outcome.value, seals) };
      return { ...finish, outcome: { $case: "retry", value } };
    }
    case "dead": {
      const value = { ...outcome.value, ...sealedFailure(taskId, outcome.value, seals) };
      return { ...finish, outcome: { $case: "dead", value } };
    }
    case undefined:
      return finish;
  }
}

function sealedFailure(id: string, { error }: Dead, seals: Seals): Pick<Dead, "error"> {
  return {
    error: error && mapErrorTexts(id, error, (text, place) => seals.sealWords(text, place)),
  };
}

function sealedRelease(release: Release, seals: Seals): Release {
  const place = taskPlace(release.taskId, FIELD.message);
  return { ...release, cause: seals.sealWords(release.cause, place) };
}
