// Decrypts data that leaves the mesh's storage: definitions for workers, and tasks, errors and log lines for
// readers. If decryption fails, a reader gets a placeholder with the reason, and a task does not start. This
// module also encrypts progress data and log lines.
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import type { Task, TaskDefinition, TaskError } from "../../gen/mesh/v1/task.js";
import type { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import { hasEncryptedMessage, withPlainMessage } from "./alert-data.js";
import {
  mapErrorTexts,
  type DataOwner,
  FIELD,
  inputContext,
  metadataField,
  noticeContext,
  stepField,
  type StepOwner,
  taskContext,
  isEncrypted,
  type EncryptionContext,
} from "./cipher.js";
import { DecryptionError, type Keyring } from "./keyring.js";
import { type Payload, payloadText } from "../../wire/payload.js";

type TaskInput = DataOwner & Pick<TaskDefinition, "data" | "metadata" | "alertFor">;
type Decrypt = (text: string, context: EncryptionContext) => string;

/**
 * Decrypts a definition for its handler.
 * @throws DecryptionError
 */
export function decryptDefinition(definition: TaskDefinition, keyring: Keyring): TaskDefinition {
  const decrypt: Decrypt = (text, context) => keyring.decrypt(text, context);
  return hasEncryptedInput(definition)
    ? { ...definition, ...decryptInput(definition, decrypt, decrypt) }
    : definition;
}

/** Decrypts a task. If a field cannot be decrypted, `unopened` has the reason. */
export function decryptTask(task: Task, keyring: Keyring): Task {
  const { id, result, progressData, error, history } = task;
  const texts = [result, progressData, error?.message, ...history.map((attempt) => attempt.error)];
  const mayBeEncrypted =
    error?.details !== undefined || texts.some((text) => text !== undefined && isEncrypted(text));
  if (!hasEncryptedInput(task) && !mayBeEncrypted) return task;
  const decryptor = new LenientDecryptor(keyring);
  return {
    ...task,
    ...decryptInput(task, decryptor.json, decryptor.plainText),
    result:
      result === undefined ? undefined : decryptor.json(result, taskContext(id, FIELD.result)),
    progressData: progressData && decryptor.json(progressData, taskContext(id, FIELD.progress)),
    error: error && mapErrorTexts(id, error, decryptor.plainText),
    history: history.map((attempt) => ({
      ...attempt,
      error: decryptor.plainText(attempt.error, taskContext(id, FIELD.message)),
      stack: decryptor.plainText(attempt.stack, taskContext(id, FIELD.stack)),
    })),
    unopened: decryptor.failure,
  };
}

/** Decrypts the values of facts, steps or events. If one cannot be decrypted, `unopened` has the reason. */
export function decryptStepValues(
  id: string,
  stored: readonly { readonly owner: StepOwner; readonly value: string }[],
  keyring: Keyring,
): { readonly values: string[]; readonly unopened: string | undefined } {
  const decryptor = new LenientDecryptor(keyring);
  const values = stored.map(({ owner, value }) =>
    decryptor.json(value, taskContext(id, stepField(owner))),
  );
  return { values, unopened: decryptor.failure };
}

export function decryptError(id: string, error: TaskError, keyring: Keyring): TaskError {
  return mapErrorTexts(id, error, new LenientDecryptor(keyring).plainText);
}

/** Decrypts an error message, which may be truncated. */
export function decryptMessage(id: string, message: string, keyring: Keyring): string {
  return new LenientDecryptor(keyring).plainText(message, taskContext(id, FIELD.message));
}

export function decryptResult(id: string, result: string, keyring: Keyring): string {
  return new LenientDecryptor(keyring).json(result, taskContext(id, FIELD.result));
}

export function decryptNotice(queue: string, notice: string, keyring: Keyring): string {
  return new LenientDecryptor(keyring).plainText(notice, noticeContext(queue));
}

/** Decrypts a task's data and metadata for searching. */
export function decryptDefinitionForSearch(
  definition: TaskDefinition,
  keyring: Keyring,
): TaskDefinition {
  const { json, plainText } = new LenientDecryptor(keyring);
  return hasEncryptedInput(definition)
    ? { ...definition, ...decryptInput(definition, json, plainText) }
    : definition;
}

/**
 * A template that cannot be decrypted is marked as hidden, so that clients do not write its placeholders back.
 */
export function decryptSchedule(state: ScheduleState, keyring: Keyring): ScheduleState {
  const { schedule } = state;
  const { task } = schedule ?? {};
  if (schedule === undefined || task === undefined || !hasEncryptedInput(task)) return state;
  const decryptor = new LenientDecryptor(keyring);
  const decrypted = decryptInput(
    { ...task, schedule: schedule.name },
    decryptor.json,
    decryptor.plainText,
  );
  const payloadHidden = decryptor.failure !== undefined || undefined;
  return { ...state, schedule: { ...schedule, task: { ...task, ...decrypted, payloadHidden } } };
}

/** Matches the messages of `DecryptionError`, as `LenientDecryptor` wraps them. */
const PLACEHOLDER =
  /^"?\((encrypted with the key \w+, which this node does not have: |\S+ of schedule \S+ was modified after it was encrypted )/;

/** Whether a value is the placeholder for a schedule field that could not be decrypted. */
export function isPlaceholder(value: Payload): boolean {
  return PLACEHOLDER.test(payloadText(value));
}

export function encryptProgress(taskId: string, data: string, keyring: Keyring): string {
  return keyring.encrypt(data, taskContext(taskId, FIELD.progress));
}

export function encryptChunk(taskId: string, chunk: string, keyring: Keyring): string {
  return keyring.encrypt(chunk, taskContext(taskId, FIELD.chunk));
}

/** Decrypts an item of a task's stream. */
export function decryptOutput(
  taskId: string,
  field: "chunk" | "progress",
  json: string,
  keyring: Keyring,
): string {
  if (!isEncrypted(json)) return json;
  return new LenientDecryptor(keyring).json(json, taskContext(taskId, FIELD[field]));
}

/** Encrypts a handler's log line for storage. */
export function encryptLine(taskId: string, line: TaskLogLine, keyring: Keyring): TaskLogLine {
  return {
    ...line,
    message: keyring.encryptFreeText(line.message, taskContext(taskId, FIELD.line)),
    fields: keyring.encrypt(line.fields, taskContext(taskId, FIELD.lineFields)),
  };
}

export function decryptLine(taskId: string, line: TaskLogLine, keyring: Keyring): TaskLogLine {
  const decryptor = new LenientDecryptor(keyring);
  const message = decryptor.plainText(line.message, taskContext(taskId, FIELD.line));
  const fields = decryptor.plainText(line.fields, taskContext(taskId, FIELD.lineFields));
  return { ...line, message, fields: decryptor.failure === undefined ? fields : "" };
}

function hasEncryptedInput(input: TaskInput): boolean {
  const { data, metadata } = input;
  return (
    isEncrypted(data) || Object.values(metadata).some(isEncrypted) || hasEncryptedMessage(input)
  );
}

function decryptInput(
  input: TaskInput,
  json: Decrypt,
  plainText: Decrypt,
): Pick<Task, "data" | "metadata"> {
  const metadata = Object.entries(input.metadata).map(([name, text]) => [
    name,
    plainText(text, inputContext(input, metadataField(name))),
  ]);
  return {
    data: json(withPlainMessage(input, plainText), inputContext(input, FIELD.data)),
    metadata: Object.fromEntries(metadata) as Record<string, string>,
  };
}

/** Decrypts values for a reader, substituting a placeholder on failure. */
class LenientDecryptor {
  readonly #keyring: Keyring;
  /** The reason for the first decryption failure. */
  failure: string | undefined;

  constructor(keyring: Keyring) {
    this.#keyring = keyring;
  }

  readonly plainText: Decrypt = (text, context) =>
    this.#decrypt(text, context, (failure) => `(${failure})`);

  /** Like `plainText`, but the placeholder is valid JSON. */
  readonly json: Decrypt = (text, context) =>
    this.#decrypt(text, context, (failure) => JSON.stringify(`(${failure})`));

  #decrypt(
    text: string,
    context: EncryptionContext,
    placeholderOf: (failure: string) => string,
  ): string {
    try {
      return this.#keyring.decrypt(text, context);
    } catch (error) {
      if (!(error instanceof DecryptionError)) throw error;
      this.failure ??= error.message;
      return placeholderOf(error.message);
    }
  }
}
