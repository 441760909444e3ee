// Encrypts the handler inputs and outputs in commands before they enter the log. Nothing derived from the log
// then has the plaintext, including node tables, snapshots and Redis.
import type {
  Command,
  CommandBatch,
  Dead,
  Finish,
  LoggedTransaction,
  OperateCommand,
  PutScheduleCommand,
  QueueVariableWrite,
  Release,
} from "../../gen/mesh/v1/command.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import {
  mapErrorTexts,
  FIELD,
  inputContext,
  metadataField,
  noticeContext,
  stepField,
  taskContext,
  variableContext,
  ANY_TASK,
} from "./cipher.js";
import type { Keyring } from "./keyring.js";
import { payloadText } from "../../wire/payload.js";
import { NUMBERED_PREFIX_LENGTH } from "../../contract/input/transaction-limits.js";
import type {
  Change,
  Finished,
  Placement,
  SetChange,
  SubmitChange,
} from "../../gen/mesh/v1/transaction.js";

export function encryptBatch(
  { atMs, commands, version, orderedQueues }: CommandBatch,
  keyring: Keyring,
): CommandBatch {
  return {
    atMs,
    commands: commands.map(({ kind }) => ({ kind: encryptCommand(kind, keyring) })),
    version,
    encrypted: keyring.isEnabled || undefined,
    orderedQueues,
  };
}

function encryptCommand(kind: Command["kind"], keyring: Keyring): Command["kind"] {
  switch (kind?.$case) {
    case "submit": {
      if (!keyring.isEnabled) return kind;
      const tasks = kind.value.tasks.map((task) => encryptDefinition(task, keyring));
      return { $case: "submit", value: { tasks } };
    }
    case "finish": {
      const outcomes = kind.value.outcomes.map((finish) => encryptFinish(finish, keyring));
      return { $case: "finish", value: { outcomes } };
    }
    case "release": {
      const releases = kind.value.releases.map((release) => encryptRelease(release, keyring));
      return { $case: "release", value: { releases } };
    }
    case "recordSteps": {
      if (!keyring.isEnabled) return kind;
      const steps = kind.value.steps.map((step) => encryptStep(step, keyring));
      return { $case: "recordSteps", value: { steps } };
    }
    case "retry": {
      const { resolution } = kind.value;
      if (resolution === undefined) return kind;
      return {
        $case: "retry",
        value: { ...kind.value, resolution: encryptStep(resolution, keyring) },
      };
    }
    case "writeVariables": {
      if (!keyring.isEnabled) return kind;
      const writes = kind.value.writes.map((write) => encryptWrite(write, keyring));
      return { $case: "writeVariables", value: { writes } };
    }
    case "transact": {
      const transactions = kind.value.transactions.map((one) => encryptTransaction(one, keyring));
      return { $case: "transact", value: { ...kind.value, transactions } };
    }
    case "edit": {
      const { data, dataOwner: owner } = kind.value;
      if (data === undefined) return kind;
      return {
        $case: "edit",
        value: { ...kind.value, data: keyring.encrypt(data, { owner, field: FIELD.data }) },
      };
    }
    case "putSchedule":
      return { $case: "putSchedule", value: encryptSchedulePut(kind.value, keyring) };
    case "syncSchedules": {
      const puts = kind.value.puts.map((put) => encryptSchedulePut(put, keyring));
      return { $case: "syncSchedules", value: { ...kind.value, puts } };
    }
    case "operate":
      return { $case: "operate", value: encryptOperation(kind.value, keyring) };
    // Copied from Redis, so already encrypted.
    case "keep":
      return kind;
    // These contain no handler data.
    case "assign":
    case "cancel":
    case "promote":
    case "configureQueue":
    case "configureLimit":
    case "drop":
    case "expire":
    case "overdue":
    case "settle":
    case "releaseHolds":
    case "drainNode":
    case "deleteSchedule":
    case "fireSchedule":
    case "pauseSchedule":
    case "resolveOccurrences":
    case "recordWorkers":
    case "declareTypes":
    case "changeTokens":
    case "activateVersion":
    case "transfer":
    case undefined:
      return kind;
  }
}

function encryptStep(step: StepWrite, keyring: Keyring): StepWrite {
  return { ...step, value: keyring.encrypt(step.value, taskContext(step.taskId, stepField(step))) };
}

function encryptOperation(operate: OperateCommand, keyring: Keyring): OperateCommand {
  const { command } = operate;
  if (command === undefined) return operate;
  return { ...operate, command: { kind: encryptCommand(command.kind, keyring) } };
}

/** Tasks from a schedule carry its template, which is already encrypted. */
function encryptDefinition(task: TaskDefinition, keyring: Keyring): TaskDefinition {
  const metadata = Object.entries(task.metadata).map(([name, text]) => [
    name,
    keyring.encrypt(text, inputContext(task, metadataField(name))),
  ]);
  return {
    ...task,
    data: keyring.encrypt(payloadText(task.data), inputContext(task, FIELD.data)),
    metadata: Object.fromEntries(metadata) as Record<string, string>,
  };
}

function encryptTransaction(transaction: LoggedTransaction, keyring: Keyring): LoggedTransaction {
  const { queue, ending, changes } = transaction;
  return {
    ...transaction,
    ending:
      ending?.$case === "finish"
        ? { $case: "finish", value: encryptFinish(ending.value, keyring) }
        : ending,
    changes: keyring.isEnabled ? encryptChanges(changes, queue, keyring) : changes,
  };
}

function encryptWrite(
  { id, queue, write }: QueueVariableWrite,
  keyring: Keyring,
): QueueVariableWrite {
  const { conditions = [], changes = [], notices = [] } = write ?? {};
  return {
    id,
    queue,
    write: {
      conditions,
      changes: changes.map((change) => {
        const { taskId, key, value } = change;
        return {
          ...change,
          value: value && keyring.encrypt(value, variableContext(queue, taskId, key)),
        };
      }),
      notices: notices.map((notice) => keyring.encrypt(notice, noticeContext(queue))),
    },
  };
}

function encryptSchedulePut(put: PutScheduleCommand, keyring: Keyring): PutScheduleCommand {
  const { schedule } = put;
  if (schedule?.task === undefined || !keyring.isEnabled) return put;
  const encrypted = encryptDefinition({ ...schedule.task, schedule: schedule.name }, keyring);
  return {
    ...put,
    schedule: { ...schedule, task: { ...encrypted, schedule: schedule.task.schedule } },
  };
}

function encryptFinish(finish: Finish, keyring: Keyring): Finish {
  const { taskId, outcome } = finish;
  switch (outcome?.$case) {
    case "completed": {
      if (!keyring.isEnabled) return finish;
      const value = keyring.encrypt(outcome.value, taskContext(taskId, FIELD.result));
      return { ...finish, outcome: { $case: "completed", value } };
    }
    case "retry": {
      const value = { ...outcome.value, ...encryptFailure(taskId, outcome.value, keyring) };
      return { ...finish, outcome: { $case: "retry", value } };
    }
    case "dead": {
      const value = { ...outcome.value, ...encryptFailure(taskId, outcome.value, keyring) };
      return { ...finish, outcome: { $case: "dead", value } };
    }
    case undefined:
      return finish;
  }
}

function encryptFailure(id: string, { error }: Dead, keyring: Keyring): Pick<Dead, "error"> {
  return {
    error:
      error && mapErrorTexts(id, error, (text, context) => keyring.encryptFreeText(text, context)),
  };
}

function encryptRelease(release: Release, keyring: Keyring): Release {
  const context = taskContext(release.taskId, FIELD.message);
  return { ...release, cause: keyring.encryptFreeText(release.cause, context) };
}

// Encrypts the data, values and notices in the changes of a transaction. Keys, external IDs and counters stay in
// plaintext, because Redis must compare them.

/** @param queue the transaction's queue */
function encryptChanges(changes: readonly Change[], queue: string, keyring: Keyring): Change[] {
  const encryptNotice = (text: string, target = ""): string =>
    text && keyring.encrypt(text, noticeContext(target || queue));

  const encryptPlacement = (
    placement: Placement | undefined,
    target = "",
  ): Placement | undefined => {
    if (placement?.kind?.$case !== "park") return placement;
    const park = placement.kind.value;
    return {
      kind: { $case: "park", value: { ...park, notice: encryptNotice(park.notice, target) } },
    };
  };

  const encryptFinished = ({ atMs, outcome }: Finished, taskId: string): Placement => {
    const encrypted = outcome && {
      ...outcome,
      value:
        outcome.$case === "completed"
          ? keyring.encrypt(outcome.value, taskContext(taskId, FIELD.result))
          : keyring.encryptFreeText(outcome.value, taskContext(taskId, FIELD.message)),
    };
    return { kind: { $case: "finished", value: { atMs, outcome: encrypted } } };
  };

  const encryptSubmit = (submit: SubmitChange): SubmitChange => {
    if (submit.task?.$case !== "definition") return submit;
    const { id, queue: target } = submit.task.value;
    // Redis completes a numbered ID, so the data is bound to its prefix. See inputContext.
    const owner = submit.numbered ? id.slice(0, NUMBERED_PREFIX_LENGTH) : id;
    const value = { ...encryptDefinition({ ...submit.task.value, id: owner }, keyring), id };
    return {
      ...submit,
      task: { $case: "definition", value },
      placement:
        submit.placement?.kind?.$case === "finished"
          ? encryptFinished(submit.placement.kind.value, id)
          : encryptPlacement(submit.placement, target),
    };
  };

  const encryptSet = (set: SetChange): SetChange => {
    if (set.value?.$case !== "text" || set.variable === undefined) return set;
    const { owner, key } = set.variable;
    const isById = owner?.numbered === false && owner.uniqueKey + owner.link === "";
    const taskId = owner === undefined ? "" : isById ? owner.id : ANY_TASK;
    const context = variableContext((owner ?? set.variable).queue || queue, taskId, key);
    return {
      ...set,
      value: { $case: "text", value: set.value.value && keyring.encrypt(set.value.value, context) },
    };
  };

  const withEncryptedChanges = <T extends { readonly changes: Change[] }>(value: T): T => ({
    ...value,
    changes: encryptChanges(value.changes, queue, keyring),
  });

  const encryptKind = (kind: Change["kind"]): Change["kind"] => {
    switch (kind?.$case) {
      case "branch":
        return { $case: "branch", value: withEncryptedChanges(kind.value) };
      case "each":
        return { $case: "each", value: withEncryptedChanges(kind.value) };
      case "submit":
        return { $case: "submit", value: encryptSubmit(kind.value) };
      case "edit": {
        const { task, data, placement } = kind.value;
        const value = {
          ...kind.value,
          data: data && keyring.encrypt(data, taskContext(task?.id ?? "", FIELD.data)),
          placement: encryptPlacement(placement, task?.queue),
        };
        return { $case: "edit", value };
      }
      case "set":
        return { $case: "set", value: encryptSet(kind.value) };
      case "publish":
        return {
          $case: "publish",
          value: { ...kind.value, text: encryptNotice(kind.value.text, kind.value.queue) },
        };
      case "cancel":
      case "delete":
      case "trim":
      case "increment":
      case "report":
      case undefined:
        return kind;
    }
  };

  return changes.map(({ kind }) => ({ kind: encryptKind(kind) }));
}
