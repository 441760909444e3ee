// Applies committed log entries to Redis, in log order, together with the applied index.
import type { Redis } from "ioredis";
import { bytesOf } from "../../../contract/input/variable-rules.js";
import { checkCommandAccess } from "../../../platform/redis/access.js";
import { errorCode, isErrorReply } from "../../../platform/redis/error-reply.js";
import {
  type AppliedValue,
  classifyOwnership,
  PARTIALLY_UPDATED,
  ownerArgument,
  parseApplied,
  type QueueOwner,
  type RedisPosition,
} from "./applied-value.js";
import { type ApplyOutcome, decodeOutcomes } from "./apply-outcome.js";
import { encodeEntries } from "./command-encoder.js";
import { estimateTaskCount } from "./command-cost.js";
import type { CommittedEntry } from "../../state/committed-entry.js";
import { STATE_LAYOUT } from "../../state/snapshot-format.js";
import {
  AppliedIndexMismatch,
  asUnusableDataError,
  callRedis,
  ForeignMeshData,
  UnsupportedLayout,
  RedisRefused,
  RedisUnavailable,
  toRedisError,
} from "../errors.js";
import type { RedisKeys } from "../keys.js";
import { runPipeline } from "../pipeline.js";
import { submissionsOf } from "../../state/definition-rules.js";
import { RedisScript } from "../script.js";

/**
 * Maximum tasks per script call, unless a single entry has more. A call blocks Redis, for about 10 ms at this
 * size.
 */
const MAX_TASKS_PER_CALL = 1_024;
/** Maximum entries per script call. */
const MAX_ENTRIES_PER_CALL = 1_024;
/** Maximum length of task data and results per script call, unless a single entry has more. */
const MAX_TEXT_PER_CALL = 4 * 1024 * 1024;

/** Default length of the event stream, in records. See event-record.ts. */
const DEFAULT_MAX_EVENT_RECORDS = 10_000;
const DEFAULT_MAX_EVENT_BYTES = 134_217_728;

const applyScript = new RedisScript("apply.lua");

export interface RedisApplierOptions {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  /** Approximate maximum length of the event stream, in records. Default 10,000. */
  readonly maxEventRecords?: number;
  /** Approximate maximum size of the event stream. Default 128 MiB. */
  readonly maxEventBytes?: () => number;
  /** The mesh whose log is applied, once it is known. Default: none. */
  readonly owner?: () => QueueOwner | undefined;
}

/** The only writer of the queue's state. Calls of `apply` must not overlap. */
export class RedisApplier {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #maxEventRecords: number;
  readonly #maxEventBytes: () => number;
  readonly #owner: () => QueueOwner | undefined;
  #isApplying = false;

  constructor({ redis, keys, maxEventRecords, maxEventBytes, owner }: RedisApplierOptions) {
    this.#redis = redis;
    this.#keys = keys;
    this.#maxEventRecords = maxEventRecords ?? DEFAULT_MAX_EVENT_RECORDS;
    this.#maxEventBytes = maxEventBytes ?? (() => DEFAULT_MAX_EVENT_BYTES);
    this.#owner = owner ?? (() => undefined);
  }

  /**
   * Index of the last entry that Redis has applied, or 0 if it is empty. `PARTIALLY_UPDATED` during a restore, or if
   * any leader left a restore or a script unfinished.
   * @throws RedisUnavailable, RedisRefused
   */
  async appliedIndex(): Promise<number> {
    try {
      const [restoring, applied] = await runPipeline(this.#redis, (pipeline) =>
        pipeline.exists(this.#keys.restoring).get(this.#keys.applied),
      );
      if (restoring === 1) return PARTIALLY_UPDATED;
      const value = parseApplied(applied as string | null);
      return classifyOwnership(value, this.#owner()) === "superseded"
        ? PARTIALLY_UPDATED
        : value.index;
    } catch (error) {
      // The key holds another application's data.
      if (error instanceof RedisRefused && error.code === "WRONGTYPE") return PARTIALLY_UPDATED;
      throw error;
    }
  }

  /**
   * Checks that Redis permits every command that the scripts use. A denied command would leave a script half
   * done.
   * @throws RedisRefused if a command is denied, RedisUnavailable
   */
  async checkPermissions(): Promise<void> {
    const denied = await callRedis(() => checkCommandAccess(this.#redis, this.#keys.prefix));
    if (denied !== undefined) throw new RedisRefused(new Error(denied.reason));
  }

  /** @throws RedisUnavailable */
  async appliedEntry(): Promise<RedisPosition> {
    return readAppliedEntry(this.#redis, this.#keys);
  }

  /**
   * Applies entries that directly follow the applied index, in several script calls if necessary. Returns an
   * outcome for each entry that has something to report.
   * @throws AppliedIndexMismatch if the entries do not follow the applied index
   * @throws ForeignMeshData if the keys hold another mesh's data
   * @throws UnsupportedLayout if a later release wrote the data
   * @throws RedisRefused if the last call was rejected. `appliedIndex` shows whether it was partly applied.
   * @throws RedisUnavailable if the last call failed. It may have been applied anyway.
   */
  async apply(entries: readonly CommittedEntry[]): Promise<readonly ApplyOutcome[]> {
    if (this.#isApplying) throw new Error("another call of apply is in progress");
    assertContiguous(entries);
    this.#isApplying = true;
    const outcomes: ApplyOutcome[] = [];
    try {
      for (const call of splitIntoCalls(entries)) {
        outcomes.push(...(await this.#applyInOneCall(call, outcomes)));
      }
    } finally {
      this.#isApplying = false;
    }
    return outcomes;
  }

  async #applyInOneCall(
    entries: readonly CommittedEntry[],
    earlierOutcomes: readonly ApplyOutcome[],
  ): Promise<readonly ApplyOutcome[]> {
    const first = entries[0];
    const last = entries.at(-1);
    if (first === undefined || last === undefined) return [];
    const { packed, payloads } = encodeEntries(entries);
    const args = [
      first.index - 1,
      last.index,
      last.term,
      packed,
      `${this.#maxEventRecords} ${this.#maxEventBytes()}`,
      ownerArgument(this.#owner()),
      ...payloads,
    ];
    let reply: unknown;
    try {
      reply = await applyScript.run(this.#redis, this.#keys.prefix, args);
    } catch (error) {
      throw applyError(error, first.index - 1, earlierOutcomes);
    }
    return decodeOutcomes(reply as Buffer);
  }
}

/** Why the mesh cannot use the data under these keys, or undefined if it can. */
export async function unusableReason(
  redis: Redis,
  keys: RedisKeys,
  owner: QueueOwner | undefined,
): Promise<string | undefined> {
  const applied = parseApplied(await redis.get(keys.applied));
  if ((applied.layout ?? 0) > STATE_LAYOUT)
    return new UnsupportedLayout(applied.layout ?? 0).message;
  if (classifyOwnership(applied, owner) !== "foreign") return undefined;
  return new ForeignMeshData(applied.meshId ?? "").message;
}

/** @throws RedisUnavailable */
export async function readAppliedEntry(redis: Redis, keys: RedisKeys): Promise<AppliedValue> {
  let value: string | null;
  try {
    value = await redis.get(keys.applied);
  } catch (error) {
    throw toRedisError(error);
  }
  return parseApplied(value);
}

function applyError(
  error: unknown,
  expected: number,
  earlierOutcomes: readonly ApplyOutcome[],
): Error {
  if (isErrorReply(error) && errorCode(error) === "APPLIEDMISMATCH") {
    return new AppliedIndexMismatch(Number(error.message.split(" ")[1]), expected, earlierOutcomes);
  }
  const classified = asUnusableDataError(error) ?? toRedisError(error);
  return classified instanceof RedisUnavailable
    ? new RedisUnavailable(classified.cause, earlierOutcomes)
    : classified;
}

function assertContiguous(entries: readonly CommittedEntry[]): void {
  for (let i = 1; i < entries.length; i++) {
    if (entries[i]?.index !== (entries[i - 1]?.index ?? 0) + 1) {
      throw new Error("entries to apply are not contiguous");
    }
  }
}

function* splitIntoCalls(entries: readonly CommittedEntry[]): Iterable<readonly CommittedEntry[]> {
  let call: CommittedEntry[] = [];
  let callTasks = 0;
  let callTextLength = 0;
  for (const entry of entries) {
    const entryTasks = estimateTaskCount(entry.batch);
    const entryText = textLength(entry);
    const isFull =
      callTasks + entryTasks > MAX_TASKS_PER_CALL ||
      callTextLength + entryText > MAX_TEXT_PER_CALL ||
      call.length >= MAX_ENTRIES_PER_CALL;
    if (call.length > 0 && isFull) {
      yield call;
      call = [];
      callTasks = 0;
      callTextLength = 0;
    }
    call.push(entry);
    callTasks += entryTasks;
    callTextLength += entryText;
  }
  if (call.length > 0) yield call;
}

/** Total length of the entry's potentially large text fields. */
function textLength(entry: CommittedEntry): number {
  let length = 0;
  for (const { kind } of entry.batch?.commands ?? []) {
    if (kind?.$case === "submit") {
      for (const task of kind.value.tasks) length += task.data.length;
    } else if (kind?.$case === "recordSteps") {
      for (const { value } of kind.value.steps) length += value.length;
    } else if (kind?.$case === "writeVariables") {
      for (const { write } of kind.value.writes) length += write ? bytesOf(write) : 0;
    } else if (kind?.$case === "transact") {
      for (const { ending, changes } of kind.value.transactions) {
        const outcome = ending?.$case === "finish" ? ending.value.outcome : undefined;
        if (outcome?.$case === "completed") length += outcome.value.length;
        for (const { task } of submissionsOf(changes)) length += task?.value.data.length ?? 0;
      }
    } else if (kind?.$case === "finish") {
      for (const { outcome } of kind.value.outcomes) {
        if (outcome?.$case === "completed") length += outcome.value.length;
      }
    }
  }
  return length;
}
