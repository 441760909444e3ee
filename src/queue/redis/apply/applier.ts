// Applies committed log entries to Redis, in log order, together with the applied index.
import type { Redis } from "ioredis";
import { checkCommandAccess } from "../../../platform/redis/access.js";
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
import { costOf } from "./command-cost.js";
import type { CommittedEntry } from "../../state/committed-entry.js";
import { STATE_LAYOUT } from "../../state/snapshot-format.js";
import {
  AppliedIndexMismatch,
  callRedis,
  ForeignMeshData,
  UnsupportedLayout,
  RedisRefused,
  RedisUnavailable,
} from "../errors.js";
import type { RedisKeys } from "../keys.js";
import { runPipeline, Keyspace, type KeyspaceOptions } from "../keyspace.js";
import { overlapCalls } from "../overlapped-calls.js";
import { RedisScript } from "../script.js";
import { convertOldRedis } from "../old-redis.js";
import { RedisScrubber } from "../scrubber.js";

/**
 * Maximum tasks per script call, unless a single entry has more. A call blocks Redis, for about 10 ms at this
 * size.
 */
const MAX_TASKS_PER_CALL = 1_024;
/** Maximum entries per script call. */
const MAX_ENTRIES_PER_CALL = 1_024;
/** Maximum length of task data and results per script call, unless a single entry has more. */
const MAX_TEXT_PER_CALL = 1024 * 1024;

/** Default length of the event stream, in records. See event-record.ts. */
const DEFAULT_MAX_EVENT_RECORDS = 10_000;
const DEFAULT_MAX_EVENT_BYTES = 134_217_728;

const applyScript = new RedisScript("apply.lua");

export interface RedisApplierOptions extends KeyspaceOptions {
  /** Approximate maximum length of the event stream, in records. Default 10,000. */
  readonly maxEventRecords?: number;
  /** Approximate maximum size of the event stream. Default 128 MiB. */
  readonly maxEventBytes?: () => number;
  /** The mesh whose log is applied, once it is known. Default: none. */
  readonly owner?: () => QueueOwner | undefined;
}

/** The only writer of the queue's state. Calls of `apply` must not overlap. */
export class RedisApplier extends Keyspace {
  readonly scrubber = new RedisScrubber(this);
  readonly #options: RedisApplierOptions;
  #isApplying = false;

  constructor(options: RedisApplierOptions) {
    super(options);
    this.#options = options;
  }

  /**
   * Index of the last entry that Redis has applied, or 0 if it is empty. `PARTIALLY_UPDATED` during a restore, or if
   * any leader left a restore or a script unfinished.
   * @throws RedisUnavailable, RedisRefused
   */
  async appliedIndex(): Promise<number> {
    try {
      const [restoring, applied] = await runPipeline(this.redis, (pipeline) =>
        pipeline.exists(this.keys.restoring).get(this.keys.applied),
      );
      if (restoring === 1) return PARTIALLY_UPDATED;
      const value = parseApplied(applied as string | null);
      return classifyOwnership(value, this.#options.owner?.()) === "superseded"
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
    const denied = await callRedis(() => checkCommandAccess(this.redis, this.keys.prefix));
    if (denied !== undefined) throw new RedisRefused(new Error(denied.reason));
  }

  /** See `convertOldRedis`. `apply` rejects old data with AppliedIndexMismatch. */
  convert(beforeStep: () => void): Promise<boolean> {
    return convertOldRedis(this, this.#options.owner?.(), beforeStep);
  }

  /** @throws RedisUnavailable */
  async appliedEntry(): Promise<RedisPosition> {
    return readAppliedEntry(this.redis, this.keys);
  }

  /**
   * Applies entries that directly follow the applied index, in several script calls if necessary. Returns an
   * outcome for each entry that has something to report.
   * @throws AppliedIndexMismatch if the entries do not follow the applied index
   * @throws ForeignMeshData if the keys hold another mesh's data
   * @throws UnsupportedLayout if a later release wrote the data
   * @throws RedisRefused if a call was rejected. `appliedIndex` shows whether it was partly applied.
   * @throws RedisUnavailable if a call failed. It and the next one may have been applied anyway.
   */
  async apply(entries: readonly CommittedEntry[]): Promise<readonly ApplyOutcome[]> {
    if (this.#isApplying) throw new Error("another call of apply is in progress");
    assertContiguous(entries);
    this.#isApplying = true;
    const outcomes: ApplyOutcome[] = [];
    try {
      await overlapCalls<readonly ApplyOutcome[]>(
        async (overlap) => {
          for (const call of splitIntoCalls(entries)) await overlap(this.#applyInOneCall(call));
        },
        (ofCall) => void outcomes.push(...ofCall),
      );
    } catch (error) {
      if (error instanceof AppliedIndexMismatch)
        throw new AppliedIndexMismatch(error.applied, error.expected, outcomes);
      throw error instanceof RedisUnavailable ? new RedisUnavailable(error.cause, outcomes) : error;
    } finally {
      this.#isApplying = false;
    }
    return outcomes;
  }

  async #applyInOneCall(entries: readonly CommittedEntry[]): Promise<readonly ApplyOutcome[]> {
    const first = entries[0];
    const last = entries.at(-1);
    if (first === undefined || last === undefined) return [];
    const { packed, payloads } = encodeEntries(entries);
    const { maxEventRecords = DEFAULT_MAX_EVENT_RECORDS, maxEventBytes } = this.#options;
    const args = [
      first.index - 1,
      last.index,
      last.term,
      packed,
      `${maxEventRecords} ${maxEventBytes?.() ?? DEFAULT_MAX_EVENT_BYTES}`,
      ownerArgument(this.#options.owner?.()),
      ...payloads,
    ];
    const toError = ({ message }: Error): Error =>
      new AppliedIndexMismatch(Number(message.split(" ")[1]), first.index - 1);
    return decodeOutcomes(await applyScript.call(this, args, { code: "APPLIEDMISMATCH", toError }));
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
  return parseApplied(await callRedis(() => redis.get(keys.applied)));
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
    const { tasks: entryTasks, textLength: entryText } = costOf(entry.batch);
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
