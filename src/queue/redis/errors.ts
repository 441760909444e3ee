// Typed Redis errors, and the classification of raw errors into them.
import { errorCode, isErrorReply } from "../../platform/redis/error-reply.js";
import { STATE_LAYOUT } from "../state/snapshot-format.js";
import type { ApplyOutcome } from "./apply/apply-outcome.js";

/**
 * A transient failure that any call can throw. Redis timed out, is disconnected or cannot serve right now
 * (loading, failing over or out of memory). The call may still have taken effect, so read the applied index
 * before resending.
 */
export class RedisUnavailable extends Error {
  override readonly name = "RedisUnavailable";
  /** Set only by `RedisApplier.apply`: the outcomes of the script calls before the failed one. */
  readonly outcomes: readonly ApplyOutcome[];

  constructor(cause: unknown, outcomes: readonly ApplyOutcome[] = []) {
    super(`Redis is unavailable: ${messageOf(cause)}`, { cause });
    this.outcomes = outcomes;
  }
}

/**
 * The server being read lacks writes. After a failover, either this connection has not switched yet or the new
 * primary has not caught up.
 */
export class RedisBehind extends RedisUnavailable {
  constructor(
    readonly applied: number,
    readonly expected: number,
  ) {
    super(`the server being read reflects entry ${applied} and has not reached ${expected} yet`);
  }
}

/** Redis has lost data. It is marked, so the leader rebuilds it. */
export class RedisDamaged extends RedisUnavailable {
  constructor(damage: string) {
    super(`${damage}, so it is rebuilt from the log`);
  }
}

/** Redis rejected a call permanently, for example because of a script bug or another application's keys. */
export class RedisRefused extends Error {
  override readonly name = "RedisRefused";
  /** The code of the error reply. */
  readonly code: string;

  constructor(cause: unknown) {
    super(`Redis rejected a call: ${messageOf(cause)}`, { cause });
    this.code = cause instanceof Error ? errorCode(cause) : "";
  }
}

/**
 * Whether Redis was unavailable or rejected the read, for example after losing a permission. Callers continue
 * without the result.
 */
export function isRedisFailure(error: unknown): error is RedisUnavailable | RedisRefused {
  return error instanceof RedisUnavailable || error instanceof RedisRefused;
}

/**
 * The keys hold the data of another mesh, or of an earlier mesh with the same name. The data is left untouched.
 */
export class ForeignMeshData extends RedisRefused {
  constructor(readonly foundMeshId: string) {
    const problem = `this mesh's Redis keys hold the data of another mesh (${foundMeshId})`;
    super(
      new Error(
        `${problem}: use the Redis, database, mesh name and data directory that belong together`,
      ),
    );
  }
}

/** A later release wrote the data in a layout that this one does not support. The data is left untouched. */
export class UnsupportedLayout extends RedisRefused {
  constructor(readonly layout: number) {
    const problem = `Redis holds the queue in layout ${layout}, but this release supports up to ${STATE_LAYOUT}`;
    super(new Error(`${problem}: start the release that wrote it, or a later one`));
  }
}

/** Thrown by `RedisApplier.apply` when the first entry does not follow the applied one. */
export class AppliedIndexMismatch extends Error {
  override readonly name = "AppliedIndexMismatch";
  /** Index of the last entry that Redis reflects; 0 for an empty Redis. */
  readonly applied: number;
  readonly expected: number;
  /** The outcomes of the script calls before the rejected one. */
  readonly outcomes: readonly ApplyOutcome[];

  constructor(applied: number, expected: number, outcomes: readonly ApplyOutcome[] = []) {
    super(
      applied < 0
        ? "Redis is partially updated or damaged"
        : `Redis has applied entry ${applied}, not ${expected}`,
    );
    this.applied = applied;
    this.expected = expected;
    this.outcomes = outcomes;
  }
}

/**
 * A dump cannot continue. Redis was wiped, lost writes, or ended the dump because it grew too large or was idle
 * for too long. Start a new one later.
 */
export class DumpLost extends Error {
  override readonly name = "DumpLost";
}

/** A task count cannot continue. Redis was wiped or lost writes, or another count started. */
export class CountingLost extends Error {
  override readonly name = "CountingLost";
}

/**
 * A restore cannot continue because Redis lost part of it or another leader started one. The partial data is
 * invalid, so read the state of Redis again.
 */
export class RestoreInterrupted extends Error {
  override readonly name = "RestoreInterrupted";
}

/** Thrown for a cursor that the listing did not create. */
export class InvalidCursor extends Error {
  override readonly name = "InvalidCursor";

  constructor() {
    super("invalid cursor: use one returned by a listing");
  }
}

/** Codes of transient errors: the server is starting, failing over, full or busy. */
const TRANSIENT_CODES = new Set([
  "LOADING",
  "REBUILDING",
  "READONLY",
  "MASTERDOWN",
  "CLUSTERDOWN",
  "MOVED",
  "BUSY",
  "OOM",
  "MISCONF",
  "NOREPLICAS",
]);

/** The reply to a killed script. Redis allows killing a script only before its first write. */
const SCRIPT_KILLED_PATTERN = /Script killed by user/;

/** See `ledger.fail` and `ledger.is_valid` in ledger.lua. Each Redis version wraps a script's error in different text. */
const DAMAGE_PATTERN = /DAMAGED<(.*)>/;
const REBUILDING_MARK = "REBUILDING<>";

/** Replies of a Redis Cluster while the keys of a slot are split between two shards. */
const MIGRATING_CODES = new Set(["ASK", "TRYAGAIN"]);
const MIGRATING_MESSAGE = "the mesh's hash slot is being migrated to another shard";

const OOM_MESSAGE = "it has reached its maxmemory and rejects writes: raise maxmemory (OOM)";

export function isOutOfMemory(error: unknown): boolean {
  return error instanceof RedisUnavailable && error.message.endsWith(OOM_MESSAGE);
}

/** Converts any error from a Redis call into RedisUnavailable or RedisRefused, keeping the cause. */
export function toRedisError(cause: unknown): RedisUnavailable | RedisRefused {
  if (cause instanceof RedisUnavailable || cause instanceof RedisRefused) return cause;
  // The client attaches the whole command to its errors, which could put megabytes of tasks in a log line.
  if (cause instanceof Error) Reflect.deleteProperty(cause, "command");
  // The ioredis message advises changing one of its own options.
  if (cause instanceof Error && cause.name === "MaxRetriesPerRequestError") {
    return new RedisUnavailable(new Error("the connection was lost", { cause }));
  }
  if (!isErrorReply(cause)) return new RedisUnavailable(cause);
  const damagedKey = DAMAGE_PATTERN.exec(cause.message)?.[1];
  if (damagedKey !== undefined) return new RedisDamaged(`the key ${damagedKey} has lost data`);
  if (cause.message.includes(REBUILDING_MARK)) return new RedisDamaged("its data is incomplete");
  const code = errorCode(cause);
  const detail = cause.message.slice(cause.message.indexOf(" ") + 1);
  if (code === "FOREIGNMESH") return new ForeignMeshData(detail);
  if (code === "LATERLAYOUT") return new UnsupportedLayout(Number(detail));
  if (MIGRATING_CODES.has(code))
    return new RedisUnavailable(new Error(MIGRATING_MESSAGE, { cause }));
  if (!TRANSIENT_CODES.has(code) && !SCRIPT_KILLED_PATTERN.test(cause.message))
    return new RedisRefused(cause);
  return new RedisUnavailable(code === "OOM" ? new Error(OOM_MESSAGE, { cause }) : cause);
}

/** Maps a script's custom error code to an error. */
export interface ScriptErrorMapping {
  readonly code: string;
  readonly toError: (cause: Error) => Error;
}

/** Runs a call and converts its error into RedisUnavailable, RedisRefused or the error that `mapping` defines. */
export async function callRedis<T>(
  call: () => Promise<T>,
  mapping?: ScriptErrorMapping,
): Promise<T> {
  try {
    return await call();
  } catch (error) {
    if (isErrorReply(error) && errorCode(error) === mapping?.code) throw mapping.toError(error);
    throw toRedisError(error);
  }
}

function messageOf(cause: unknown): string {
  return cause instanceof Error ? cause.message : String(cause);
}
