// Encodes committed entries for the apply script, as nested MessagePack arrays with each command's items
// flattened. The encoding depends only on the entry, never on this node's clock.
import { createHash } from "node:crypto";
import { isAscii } from "node:buffer";
import { RULE } from "../../old-formats/rules.js";
import type {
  Dead,
  EditCommand,
  ExpireCommand,
  Finish,
  OperateCommand,
  Release,
  RetryCommand,
  RetryLater,
  KeepCommand,
  TransactCommand,
  WriteVariablesCommand,
} from "../../../gen/mesh/v1/command.js";
import {
  AttemptOutcome,
  TaskDefinition,
  TaskError,
  TaskStatus,
} from "../../../gen/mesh/v1/task.js";
import { isEncrypted } from "../../../security/encryption/cipher.js";
import { type CommittedEntry, MAX_TASKS_PER_ENTRY } from "../../state/committed-entry.js";
import { IDEMPOTENCY_WINDOW_MS, idempotencyKeyOf } from "../../state/definition-rules.js";
import { laneName, NEVER_EXPIRES_MS, operationKey, retentionSuffix, variableKey } from "../keys.js";
import {
  MAX_EXPIRED,
  MAX_PROMOTED,
  MAX_SETTLED,
  taskOperationOf,
  type RedisCommand,
  redisCommandsOf,
} from "./command-cost.js";
import { abbreviated } from "../records/abbreviation.js";
import { PackedWriter } from "../records/message-pack.js";
import { encodeOptions, STORED_SEPARATELY } from "../records/run-state.js";
import { TransactionEncoder, type SharedEncoders } from "./transaction-encoder.js";
import type { Payload } from "../../../wire/payload.js";
import type { StepWrite } from "../../../gen/mesh/v1/steps.js";
import { Fact, FactType, Reversal } from "../../../gen/mesh/v1/workflow.js";
import { factOf } from "../../../contract/workflow/journal.js";
import {
  ASSIGN,
  ASSIGN_ITEM,
  CANCEL_CAUSE,
  CHUNK_COUNT,
  CLIENT_COMMAND,
  COMMAND,
  COMMAND_KIND,
  EDIT_VALUES,
  ENTRY,
  EXPIRE,
  EXPIRE_RULE,
  FACT_WRITE,
  FAILURE,
  FINISH_ITEM,
  JOURNAL_WAITS,
  KEEP_ITEM,
  OPERATE,
  OVERDUE,
  PROMOTE,
  RELATIVES,
  RELEASE_ITEM,
  RETRY_FLAGS,
  SETTLE,
  STEP_FLAG,
  STEP_ITEM,
  SUBMIT,
  SUBMIT_ITEM,
  SUSPEND_ITEM,
  TRANSACT,
  VARIABLE_WRITE,
  WRITE_CHANGE,
  WRITE_CONDITION,
} from "../records/layouts.js";

/** Longer data and results are stored in separate keys, so that listings and task states stay small. */
const INLINE_TEXT_LENGTH = 512;

/** Limits on the error details stored with a task. */
const MAX_ERROR_MESSAGE_LENGTH = 4_096;
const MAX_ERROR_STACK_LENGTH = 8_192;
const MAX_HISTORY_ERROR_LENGTH = 512;

/** The error of a task that is dead because its deadline has passed. */
const DEADLINE_EXCEEDED: TaskError = {
  name: "DeadlineExceeded",
  message: "deadline exceeded",
  stack: "",
};

const CLIENT_KINDS = {
  cancel: COMMAND_KIND.CANCEL,
  retry: COMMAND_KIND.RETRY,
  edit: COMMAND_KIND.EDIT,
  drop: COMMAND_KIND.DROP,
};

export interface EncodedEntries {
  /** Empty if no entry has a command. */
  readonly packed: Buffer;
  /** Large payloads. Each is its own argument, so that Lua copies and hashes it only once. */
  readonly payloads: readonly Payload[];
}

class EntryWriter extends PackedWriter {
  readonly payloads: Payload[] = [];
  /** That of the next new task. Sequences continue across all submissions in an entry. See taskSequence. */
  sequence = 0;
  /** The mesh version of the current entry. */
  version = 0;
}

export function encodeEntries(entries: readonly CommittedEntry[]): EncodedEntries {
  const batches = entries
    .map(({ index, batch }) => ({ index, batch, commands: redisCommandsOf(batch) }))
    .filter(({ commands }) => commands.length > 0);
  if (batches.length === 0) return { packed: Buffer.alloc(0), payloads: [] };
  const w = new EntryWriter().array(batches.length);
  for (const { index, batch, commands } of batches) {
    const { atMs = 0, version = 0 } = batch ?? {};
    const streamed = version >= RULE.COUNTED_CHUNKS ? commands.flatMap(streamedEndingsOf) : [];
    const count =
      commands.length + commands.filter(hasSuspension).length + Number(streamed.length > 0);
    w.array(ENTRY.LENGTH).number(index).number(atMs).array(count);
    w.sequence = index * MAX_TASKS_PER_ENTRY;
    w.version = version;
    if (streamed.length > 0) writeChunkCounts(w, streamed);
    for (const command of commands) writeCommand(w, command, atMs);
    w.number(version).number(w.sequence - index * MAX_TASKS_PER_ENTRY);
    w.texts(batch?.orderedQueues?.names ?? []);
  }
  return { packed: w.finish(), payloads: w.payloads };
}

function writeCommand(w: EntryWriter, kind: RedisCommand, atMs: number): void {
  switch (kind.$case) {
    case "submit": {
      const { tasks } = kind.value;
      writeHeader(w, COMMAND_KIND.SUBMIT, SUBMIT.LENGTH, tasks.length * SUBMIT_ITEM.LENGTH);
      for (const task of tasks) writeSubmitItem(w, task);
      w.number(atMs + IDEMPOTENCY_WINDOW_MS);
      break;
    }
    case "assign": {
      const { assignments, nodeId } = kind.value;
      writeHeader(w, COMMAND_KIND.ASSIGN, ASSIGN.LENGTH, assignments.length * ASSIGN_ITEM.LENGTH);
      for (const { taskId, attempt } of assignments) w.text(taskId).number(attempt);
      w.text(nodeId);
      break;
    }
    case "finish":
      writeFinishes(w, kind.value.outcomes);
      break;
    case "release":
      writeReleases(w, kind.value.releases);
      break;
    case "recordSteps":
      writeSteps(w, kind.value.steps);
      break;
    case "cancel":
    case "drop":
      w.array(COMMAND.LENGTH).number(CLIENT_KINDS[kind.$case]).texts(kind.value.taskIds);
      break;
    case "retry":
      w.array(CLIENT_COMMAND.LENGTH).number(COMMAND_KIND.RETRY).texts(kind.value.taskIds);
      writeRetryFlags(w, kind.value);
      break;
    case "keep":
      writeKeep(w, kind.value);
      break;
    case "writeVariables":
      writeVariables(w, kind.value, w.sequence - (w.sequence % MAX_TASKS_PER_ENTRY), atMs);
      break;
    case "overdue":
      w.array(OVERDUE.LENGTH).number(COMMAND_KIND.OVERDUE).texts(kind.value.taskIds);
      w.message(TaskError, DEADLINE_EXCEEDED);
      break;
    case "settle":
      w.array(SETTLE.LENGTH)
        .number(COMMAND_KIND.SETTLE)
        .number(Math.min(kind.value.limit, MAX_SETTLED))
        .texts(kind.value.swept?.ids ?? [])
        .number(kind.value.swept?.readAt ?? 0);
      break;
    case "expire":
      writeExpire(w, kind.value);
      break;
    case "promote":
      w.array(PROMOTE.LENGTH)
        .number(COMMAND_KIND.PROMOTE)
        .number(Math.min(kind.value.limit, MAX_PROMOTED));
      break;
    case "operate":
      writeOperate(w, kind.value);
      break;
    case "transact":
      writeTransact(w, kind.value, atMs);
      break;
  }
}

function streamedEndingsOf(kind: RedisCommand): readonly (Finish | Release)[] {
  if (kind.$case !== "finish" && kind.$case !== "release") return [];
  const endings = kind.$case === "finish" ? kind.value.outcomes : kind.value.releases;
  return endings.filter(({ chunkCount }) => chunkCount !== undefined);
}

function writeChunkCounts(w: PackedWriter, endings: readonly (Finish | Release)[]): void {
  writeHeader(w, COMMAND_KIND.CHECK_CHUNKS, COMMAND.LENGTH, endings.length * CHUNK_COUNT.LENGTH);
  for (const { taskId, fence, chunkCount = 0 } of endings)
    w.text(taskId).number(fence).number(chunkCount);
}

function writeTransact(w: EntryWriter, command: TransactCommand, atMs: number): void {
  const shared: SharedEncoders = {
    submitItem: (task, externalId) => writeSubmitItem(w, task, externalId),
    editSource: (edit) => writeEditSource(w, edit),
    ending: (end) =>
      end.$case === "release" ? writeReleases(w, [end.value]) : writeFinishes(w, [end.value]),
  };
  w.array(TRANSACT.LENGTH).number(COMMAND_KIND.TRANSACT);
  new TransactionEncoder(w, shared, atMs).write(command);
}

/** Skips outcomes of a kind that this version does not know. */
function writeFinishes(w: PackedWriter, finishes: readonly Finish[]): void {
  const known = finishes.filter(({ outcome }) => outcome !== undefined);
  writeHeader(w, COMMAND_KIND.FINISH, COMMAND.LENGTH, known.length * FINISH_ITEM.LENGTH);
  for (const item of known) writeFinishItem(w, item);
}

function writeExpire(w: EntryWriter, expire: ExpireCommand): void {
  const { rules, limit, keyLimit = 0, maxEventRecords = 0 } = expire;
  w.array(EXPIRE.LENGTH)
    .number(COMMAND_KIND.EXPIRE)
    .number(Math.min(limit, MAX_EXPIRED))
    .array(rules.length * EXPIRE_RULE.LENGTH);
  for (const rule of rules) {
    const { status, endedBeforeMs, maxCount, changedThrough = 0 } = rule;
    w.number(status)
      .number(endedBeforeMs)
      .number(maxCount)
      .text(retentionSuffix(rule))
      .number(changedThrough);
  }
  w.number(Math.min(keyLimit, MAX_EXPIRED)).number(maxEventRecords);
  w.texts(expire.redacted?.ids.map(operationKey) ?? []);
  w.texts(expire.forgotten?.names ?? []);
}

function hasSuspension(kind: RedisCommand): boolean {
  return (
    kind.$case === "release" &&
    kind.value.releases.some(({ suspension }) => suspension !== undefined)
  );
}

/** Suspensions follow as a separate command, so that the script loads their code only if needed. */
function writeReleases(w: PackedWriter, allReleases: readonly Release[]): void {
  const releases = allReleases.filter(({ suspension }) => suspension === undefined);
  writeHeader(w, COMMAND_KIND.RELEASE, COMMAND.LENGTH, releases.length * RELEASE_ITEM.LENGTH);
  for (const { taskId, fence, reason, cause, runAtMs, unstarted } of releases) {
    const outcome = unstarted === true ? AttemptOutcome.UNSPECIFIED : reason;
    w.text(taskId).number(fence).number(outcome).text(truncate(cause, MAX_HISTORY_ERROR_LENGTH));
    w.number(runAtMs);
  }
  if (releases.length === allReleases.length) return;
  writeHeader(
    w,
    COMMAND_KIND.SUSPEND,
    COMMAND.LENGTH,
    (allReleases.length - releases.length) * SUSPEND_ITEM.LENGTH,
  );
  for (const { taskId, fence, suspension } of allReleases) {
    if (suspension === undefined) continue;
    const {
      snoozeMs = -1,
      descendants,
      sleeps,
      events,
      knownEvents,
      childIds,
      retries,
    } = suspension;
    const children = suspension.children || (knownEvents !== undefined && childIds.length > 0);
    const relatives = descendants === true ? RELATIVES.ALL_DESCENDANTS : RELATIVES.DIRECT_CHILDREN;
    w.text(taskId)
      .number(fence)
      .number(snoozeMs)
      .number(children ? relatives : 0);
    w.texts(sleeps).texts(events);
    w.boolean(suspension.resetsAttempts === true).boolean(suspension.rolledBack === true);
    if (knownEvents === undefined) w.boolean(false);
    else {
      w.array(JOURNAL_WAITS.LENGTH).number(knownEvents).texts(childIds).texts(retries);
      w.boolean(suspension.isFinal === true).boolean(suspension.failFast === true);
    }
  }
}

function writeSteps(w: PackedWriter, steps: readonly StepWrite[]): void {
  writeHeader(w, COMMAND_KIND.RECORD_STEPS, COMMAND.LENGTH, steps.length * STEP_ITEM.LENGTH);
  for (const step of steps) {
    const { taskId, fence, kind, name, durationMs = -1, value, reserved, eventId, fact } = step;
    const storedKind = reserved === true ? kind + STEP_FLAG.RESERVED : kind;
    w.text(taskId).number(fence).number(storedKind).text(name).number(durationMs).text(value);
    if (eventId === undefined) w.number(0);
    else w.text(eventId);
    if (fact === undefined) w.boolean(false);
    else writeFact(w, fact);
  }
}

function writeFact(w: PackedWriter, fact: Fact): void {
  const isStop = fact.type === FactType.STOPPED;
  const needsRollback = fact.reversal === Reversal.UNDO || fact.reversal === Reversal.FINAL;
  w.array(FACT_WRITE.LENGTH)
    .message(Fact, fact)
    .boolean(needsRollback && !isStop)
    .boolean(isStop);
}

function writeOperate(w: EntryWriter, operate: OperateCommand): void {
  const inner = taskOperationOf(operate);
  const { operation } = operate;
  if (inner === undefined || operation === undefined) return;
  w.array(OPERATE.LENGTH).number(COMMAND_KIND.OPERATE).texts(inner.value.taskIds);
  w.number(CLIENT_KINDS[inner.$case])
    .text(operationKey(operation.id))
    .number(operation.expiresAtMs);
  if (inner.$case === "retry") writeRetryFlags(w, inner.value);
  else if (inner.$case === "cancel" && inner.value.skipsUndos === true) w.boolean(true);
  else if (inner.$case === "cancel" && inner.value.root !== undefined) w.text(inner.value.root);
  else if (inner.$case === "cancel" && inner.value.hasParentFailed === true)
    w.number(CANCEL_CAUSE.PARENT_FAILED);
  else if (inner.$case === "edit") writeEdit(w, inner.value);
  else w.boolean(inner.$case === "drop" && inner.value.anyFinished === true);
}

const EMPTY_DEFINITION = TaskDefinition.decode(new Uint8Array());

function writeEdit(w: EntryWriter, edit: EditCommand): void {
  writeEditSource(w.array(EDIT_VALUES.LENGTH), edit);
  w.number(edit.priority ?? -1).number(edit.runAtMs ?? -1);
}

function writeEditSource(
  w: EntryWriter,
  { data, priority }: Pick<EditCommand, "data" | "priority">,
): void {
  const isStoredSeparately = data !== undefined && isLarge(data);
  const values = { data: isStoredSeparately ? "" : (data ?? ""), priority: priority ?? 0 };
  w.message(TaskDefinition, { ...EMPTY_DEFINITION, ...values })
    .boolean(data !== undefined)
    .number(isStoredSeparately ? w.payloads.push(data) : 0);
}

function writeRetryFlags(w: PackedWriter, command: RetryCommand): void {
  const { onlyDead, awaitsDependencies, keepsDelays, descendantsReadAt, fromStep } = command;
  w.array(fromStep === undefined ? RETRY_FLAGS.STEP : RETRY_FLAGS.LENGTH)
    .boolean(onlyDead)
    .boolean(awaitsDependencies === true)
    .boolean(keepsDelays === true);
  if (descendantsReadAt === undefined) w.boolean(false);
  else w.text(String((descendantsReadAt + 1) * MAX_TASKS_PER_ENTRY));
  if (command.failed === undefined) w.boolean(false);
  else w.texts(command.failed.descendantIds);
  const { ancestors, resolution } = command;
  w.texts(ancestors?.ids ?? []);
  writeFact(w, resolution?.fact ?? factOf({ type: FactType.RETRIED, name: fromStep ?? "" }));
  w.text(resolution?.value ?? "").boolean(resolution !== undefined);
  // The old markers of failed tries have the digest of a long name.
  if (fromStep !== undefined)
    w.text(fromStep).text(createHash("sha256").update(fromStep).digest("hex"));
}

function writeKeep(w: PackedWriter, { tasks }: KeepCommand): void {
  writeHeader(w, COMMAND_KIND.KEEP, COMMAND.LENGTH, tasks.length * KEEP_ITEM.LENGTH);
  for (const { id, state, data, result } of tasks)
    w.text(id).string(state).string(data).string(result);
}

function writeVariables(
  w: PackedWriter,
  { writes }: WriteVariablesCommand,
  firstRevision: number,
  atMs: number,
): void {
  writeHeader(w, COMMAND_KIND.WRITE_VARIABLES, COMMAND.LENGTH, writes.length);
  for (const [position, { id, queue, write }] of writes.entries()) {
    const { conditions = [], changes = [], notices = [] } = write ?? {};
    w.array(VARIABLE_WRITE.LENGTH)
      .text(id)
      .text(queue)
      .number(firstRevision + position);
    w.array(conditions.length * WRITE_CONDITION.LENGTH);
    for (const { taskId, key, revision = -1 } of conditions)
      w.text(variableKey(queue, taskId, key)).number(revision);
    w.array(changes.length * WRITE_CHANGE.LENGTH);
    for (const { taskId, key, value, ttlMs, keepsTtl } of changes) {
      w.text(taskId).text(variableKey(queue, taskId, key));
      w.optional(value);
      w.number(ttlMs === undefined ? NEVER_EXPIRES_MS : atMs + ttlMs).boolean(keepsTtl);
    }
    w.texts(notices);
  }
}

/** Writes the start of a command of `length` values: its kind and the header of its item array. */
function writeHeader(writer: PackedWriter, kind: number, length: number, itemValues: number): void {
  writer.array(length).number(kind).array(itemValues);
}

/** Counts characters, so that a task is stored identically whether its payload is text or bytes. */
function isLarge(data: Payload): boolean {
  if (data.length <= INLINE_TEXT_LENGTH) return false;
  if (typeof data === "string" || data.length > 3 * INLINE_TEXT_LENGTH) return true;
  return isAscii(data) || data.toString().length > INLINE_TEXT_LENGTH;
}

function writeSubmitItem(writer: EntryWriter, task: TaskDefinition, externalId?: string): void {
  const isStoredSeparately = isLarge(task.data);
  const plain = task.alert === undefined ? task : { ...task, alert: undefined };
  const inline = isStoredSeparately ? { ...plain, data: "" } : plain;
  const stored =
    externalId && writer.version >= RULE.COMPACT_LISTINGS
      ? abbreviated(inline, externalId)
      : inline;
  writer
    .text(task.id)
    .text(laneName(task.queue, task.priority))
    .text(String(writer.sequence++))
    .number(task.runAtMs)
    .text(idempotencyKeyOf(task))
    .message(TaskDefinition, stored);
  if (task.matchedId === undefined)
    writer.number(isStoredSeparately ? writer.payloads.push(task.data) : 0);
  else writer.text(task.matchedId);
  writer.string(encodeOptions(task));
}

function writeFinishItem(writer: PackedWriter, item: Finish): void {
  const { outcome } = item;
  writer.text(item.taskId).number(item.fence).number(item.startedAtMs).number(item.finishedAtMs);
  switch (outcome?.$case) {
    case "completed": {
      const isStoredSeparately = outcome.value.length > INLINE_TEXT_LENGTH;
      writer.number(TaskStatus.COMPLETED).text(outcome.value).boolean(isStoredSeparately);
      break;
    }
    case "retry":
      writer.number(TaskStatus.SCHEDULED);
      writeFailure(writer, outcome.value);
      break;
    case "dead":
      writer.number(TaskStatus.DEAD);
      writeFailure(writer, outcome.value);
      break;
    case undefined:
      throw new Error("cannot encode an outcome without a kind");
  }
}

function writeFailure(writer: PackedWriter, failure: Dead & Partial<RetryLater>): void {
  const { error, timedOut, runAtMs = 0, resetsAttempts = false, skipsRollback = false } = failure;
  const stack = truncate(error?.stack ?? "", MAX_ERROR_STACK_LENGTH);
  const { name, message } = error ?? { name: "Error", message: "" };
  writer.message(TaskError, {
    name: truncate(name, MAX_HISTORY_ERROR_LENGTH),
    message: truncate(message, MAX_ERROR_MESSAGE_LENGTH),
    stack: stack === "" ? "" : STORED_SEPARATELY,
    details: error?.details,
  });
  writer.array(FAILURE.LENGTH).number(timedOut ? AttemptOutcome.TIMED_OUT : AttemptOutcome.FAILED);
  writer.text(truncate(message, MAX_HISTORY_ERROR_LENGTH)).number(runAtMs).text(stack);
  writer.boolean(resetsAttempts).boolean(skipsRollback);
}

/**
 * Truncates text without splitting a surrogate pair. Encrypted text gets a higher limit, and can still be
 * decrypted up to the truncation point.
 */
function truncate(text: string, maxPlainLength: number): string {
  const maxLength = isEncrypted(text) ? 2 * maxPlainLength : maxPlainLength;
  if (text.length <= maxLength) return text;
  const code = text.charCodeAt(maxLength - 1);
  return text.slice(0, code >= 0xd800 && code <= 0xdbff ? maxLength - 1 : maxLength);
}
