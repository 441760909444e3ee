// Matches tasks against a filter using their stored state. A scan may cover a million tasks, so it decodes as
// little as possible.
import { createHash } from "node:crypto";
import { messagePattern } from "../../../contract/error-groups.js";
import { frameworkOf, jobOf, RETRIES_KEY } from "../../../contract/jobs.js";
import { type TaskDefinition, TaskError, TaskStatus } from "../../../gen/mesh/v1/task.js";
import {
  decryptError,
  decryptDefinitionForSearch,
  decryptMessage,
} from "../../../security/encryption/decrypt.js";
import { CIPHERTEXT_PREFIX } from "../../../security/encryption/cipher.js";
import type { Keyring } from "../../../security/encryption/keyring.js";
import { StateView } from "../records/state-view.js";
import { storedWaitReason } from "../records/task-view.js";
import { TextPattern } from "./text-pattern.js";
import { payloadText } from "../../../wire/payload.js";
import { comesFrom } from "../../task/source-keys.js";

/** Selects tasks that match every field that is set. A non-empty list matches any of its values. */
export interface TaskFilter {
  readonly statuses?: readonly TaskStatus[] | undefined;
  readonly types?: readonly string[] | undefined;
  readonly queues?: readonly string[] | undefined;
  /** The workers of the running or last attempt. */
  readonly workerIds?: readonly string[] | undefined;
  readonly parent?: string | undefined;
  readonly concurrencyKey?: string | undefined;
  /** A concurrency key, which also selects the descendants and alerts of its tasks. */
  readonly sourceKey?: string | undefined;
  readonly uniqueKey?: string | undefined;
  readonly debounceKey?: string | undefined;
  readonly idempotencyKey?: string | undefined;
  /** Submitted at this time or later, milliseconds since the epoch. */
  readonly fromMs?: number | undefined;
  /** Submitted before this time. */
  readonly toMs?: number | undefined;
  readonly finishedFromMs?: number | undefined;
  readonly finishedToMs?: number | undefined;
  readonly waitingFor?: readonly string[] | undefined;
  /** The ID of a job, or an external ID. */
  readonly jobId?: string | undefined;
  readonly jobName?: string | undefined;
  /** A named limit that the task uses. */
  readonly uses?: string | undefined;
  /** A label that the task requires. */
  readonly label?: string | undefined;
  /** A task ID, or text to find in the data, metadata, keys or the error of any attempt. */
  readonly text?: string | undefined;
  /** `text` must not be part of a longer word or address. */
  readonly isWholeText?: boolean | undefined;
  /** Text in the name, message or code of the error or of its causes. */
  readonly error?: string | undefined;
  /** Selects the dead tasks of an error group. See `errorGroupOf`. */
  readonly errorGroup?: string | undefined;
  readonly ids?: readonly string[] | undefined;
}

/** Whether the filter selects by a key that has an index. */
export function filtersByKey({ uniqueKey, debounceKey, idempotencyKey }: TaskFilter): boolean {
  return (uniqueKey ?? debounceKey ?? idempotencyKey) !== undefined;
}

/** "by-data": the task matches or not depending on its separately stored data. */
export type Match = "yes" | "no" | "by-data";

export class TaskMatcher {
  readonly #filter: TaskFilter;
  readonly #statuses: ReadonlySet<TaskStatus> | undefined;
  readonly #types: ReadonlySet<string> | undefined;
  readonly #queues: ReadonlySet<string> | undefined;
  readonly #workerIds: ReadonlySet<string> | undefined;
  readonly #error: TextPattern | undefined;
  readonly #text: TextPattern | undefined;
  /** Set if the text is a number. It does not match part of a longer one. */
  readonly #number: Pick<TextPattern, "isIn"> | undefined;
  readonly #keyring: Keyring;

  constructor(filter: TaskFilter, keyring: Keyring) {
    this.#filter = filter;
    this.#keyring = keyring;
    this.#statuses = setOf(filter.statuses);
    this.#types = setOf(filter.types);
    this.#queues = setOf(filter.queues);
    this.#workerIds = setOf(filter.workerIds);
    this.#error = patternOf(filter.error);
    this.#text = patternOf(filter.text, filter.isWholeText);
    const word = /^\d+$/.test(filter.text ?? "") && new RegExp(`(?<!\\d)${filter.text}(?!\\d)`);
    const number =
      filter.isWholeText === true
        ? this.#text
        : word && { isIn: (text: string) => word.test(text) };
    this.#number = word && number ? number : undefined;
  }

  /**
   * @param bytes the task's stored state
   * @param data its separately stored data, after "by-data"
   */
  match(bytes: Buffer, data?: string): Match {
    const view = new StateView(bytes);
    if (!this.#matchesFields(view) || !this.#matchesError(view)) return "no";
    const { waitingFor = [], jobId, jobName } = this.#filter;
    if (waitingFor.length > 0 && !waitingFor.includes(storedWaitReason(bytes))) return "no";
    if (jobId !== undefined && (view.externalId ?? jobId) !== jobId) return "no";
    // A job's name is only in its envelope, and so is the ID of a job that is not listed.
    if (jobName !== undefined || (jobId !== undefined && view.externalId === undefined)) {
      if (frameworkOf(view.definition) === undefined) return "no";
      if (data === undefined && !view.hasData) return "by-data";
      const { id, name } = jobOf(this.#definitionOf(view, data)) ?? {};
      if ((jobId ?? id) !== id || (jobName ?? name) !== name) return "no";
    }
    const text = this.#text;
    if (text === undefined) return "yes";
    // Most tasks do not contain the text. Decode only those whose bytes do, or that are encrypted.
    const mayMatch =
      data !== undefined || mayContain(bytes, text) || mayContain(view.expandedBytes, text);
    if (mayMatch && this.#isInTask(text, view, data)) return "yes";
    return view.hasData || data !== undefined ? "no" : "by-data";
  }

  #definitionOf({ definition }: StateView, data?: string): TaskDefinition & { data: string } {
    const stored = { ...definition, data: data ?? definition.data };
    const decrypted = decryptDefinitionForSearch(stored, this.#keyring);
    return { ...decrypted, data: payloadText(decrypted.data) };
  }

  #matchesFields(view: StateView): boolean {
    if (this.#statuses?.has(view.status) === false) return false;
    if (this.#queues?.has(view.queue) === false) return false;
    if (this.#workerIds?.has(view.workerId) === false) return false;
    if (this.#types?.has(view.type) === false) return false;
    const { concurrencyKey, sourceKey, parent, label, uses, fromMs, toMs } = this.#filter;
    if (label !== undefined && !view.definition.requires.includes(label)) return false;
    if (uses !== undefined && !view.usesLimit(uses)) return false;
    if (parent !== undefined && view.parent !== parent) return false;
    if (concurrencyKey !== undefined && view.concurrencyKey !== concurrencyKey) return false;
    if (sourceKey !== undefined && !comesFrom(view, sourceKey)) return false;
    if (filtersByKey(this.#filter) && !this.#matchesKeys(view)) return false;
    const { finishedFromMs, finishedToMs } = this.#filter;
    if ((finishedFromMs ?? finishedToMs) !== undefined) {
      // An unfinished task has the time 0.
      const atMs = view.finishedAtMs;
      if (atMs < Math.max(1, finishedFromMs ?? 0) || atMs >= (finishedToMs ?? Infinity))
        return false;
    }
    if (fromMs === undefined && toMs === undefined) return true;
    const { createdAtMs } = view;
    return createdAtMs >= (fromMs ?? 0) && createdAtMs < (toMs ?? Infinity);
  }

  #matchesKeys({ definition }: StateView): boolean {
    const { uniqueKey, debounceKey, idempotencyKey } = this.#filter;
    return (
      (uniqueKey === undefined || uniqueKey === definition.uniqueKey) &&
      (debounceKey === undefined || debounceKey === definition.debounce?.key) &&
      // A debounced task also represents the keys of the submissions that were merged into it.
      (idempotencyKey === undefined ||
        idempotencyKey === definition.idempotencyKey ||
        definition.debounce !== undefined)
    );
  }

  #matchesError(view: StateView): boolean {
    const { errorGroup = "" } = this.#filter;
    if (this.#error === undefined && errorGroup === "") return true;
    if (errorGroup !== "" && view.status !== TaskStatus.DEAD) return false;
    if (this.#error !== undefined && !this.#isInError(this.#error, view)) return false;
    return errorGroup === "" || errorGroupOf(view.type, this.#errorOf(view)) === errorGroup;
  }

  #isInTask(text: TextPattern, view: StateView, storedData: string | undefined): boolean {
    const definition = this.#definitionOf(view, storedData);
    const {
      id,
      debounce,
      data,
      idempotencyKey,
      uniqueKey,
      concurrencyKey = "",
      metadata,
    } = definition;
    if (id === this.#filter.text || view.externalId === this.#filter.text) return true;
    const isInHistory = (pattern: Pick<TextPattern, "isIn">): boolean =>
      view.history.some(({ error }) => pattern.isIn(decryptMessage(id, error, this.#keyring)));
    // The timestamps, options and UUIDs of an envelope contain almost every short number.
    if (this.#number !== undefined && frameworkOf(definition) !== undefined) {
      if (data === "") return false;
      const job = jobOf(definition);
      if (job !== undefined) {
        const isInId = !/^[\da-f-]{36}$/.test(job.id) && job.id !== id && this.#number.isIn(job.id);
        const values = Object.values({ ...metadata, [RETRIES_KEY]: "" });
        const own = [job.name, job.data, idempotencyKey, concurrencyKey, ...values].join(" ");
        return isInId || this.#number.isIn(own) || isInHistory(this.#number);
      }
    }
    const keys = [idempotencyKey, uniqueKey, concurrencyKey, debounce?.key ?? ""];
    return (
      [data, ...keys, ...Object.values(metadata)].some((field) => text.isIn(field)) ||
      this.#isInError(text, view) ||
      isInHistory(text)
    );
  }

  #isInError(pattern: TextPattern, view: StateView): boolean {
    if (view.error.length === 0 || !mayContain(view.error, pattern)) return false;
    const error = this.#errorOf(view);
    const { code = "", causes = [] } = error.details ?? {};
    return [{ ...error, code }, ...causes].some(
      (one) => pattern.isIn(one.name) || pattern.isIn(one.message) || pattern.isIn(one.code),
    );
  }

  #errorOf({ definition, error }: StateView): TaskError {
    return decryptError(definition.id, TaskError.decode(error), this.#keyring);
  }
}

const ENCRYPTED_MARKER = Buffer.from(`${CIPHERTEXT_PREFIX}1.`);

function mayContain(bytes: Buffer | undefined, text: TextPattern): boolean {
  return bytes !== undefined && (text.isInBytes(bytes) || bytes.includes(ENCRYPTED_MARKER));
}

export function isSet(value: TaskFilter[keyof TaskFilter]): boolean {
  if (typeof value === "boolean") return false;
  return typeof value === "number" || (value !== undefined && value.length > 0);
}

function setOf<T>(values: readonly T[] | undefined): ReadonlySet<T> | undefined {
  return values === undefined || values.length === 0 ? undefined : new Set(values);
}

function patternOf(text: string | undefined, isWhole = false): TextPattern | undefined {
  return text === undefined || text === "" ? undefined : new TextPattern(text, isWhole);
}

// Groups similar errors, so that many dead tasks can be summarized by cause.

const ID_LENGTH = 16;

/** The ID of an error's group. It is the same for the same task type and kind of error. */
export function errorGroupOf(type: string, error: TaskError): string {
  const text = errorGroupKey(type, error);
  return createHash("sha256").update(text).digest("hex").slice(0, ID_LENGTH);
}

/** The text that identifies an error's group. */
export function errorGroupKey(type: string, { name, message, details }: TaskError): string {
  const common = [type, name, messagePattern(message)];
  const { code = "", causes = [] } = details ?? {};
  // The first code distinguishes a "fetch failed" for a refused connection from one for an unknown host.
  const firstCode = code || causes.find((cause) => cause.code !== "")?.code;
  return JSON.stringify(firstCode === undefined ? common : [...common, firstCode]);
}
