// Measures memory in Redis: the server's total, and what retention can free.
import type { Redis } from "ioredis";
import type { TaskStatus } from "../../gen/mesh/v1/task.js";
import { evictsAnyKey, evictsOnlyVolatileKeys, infoNumber } from "../../platform/redis/eviction.js";
import { callRedis } from "./errors.js";
import { type RetentionSet, retentionSuffix } from "./keys.js";
import type { Keyspace } from "./keyspace.js";
import { RedisScript } from "./script.js";

/** Redis serves no other client while it measures a page. */
const TASKS_PER_PAGE = 500;
/**
 * With this many TTL keys, Redis is assumed to also serve as a cache. A mesh itself has only about one per
 * node.
 */
const MIN_CACHE_KEYS = 32;

const retainedBytesScript = new RedisScript("retained-bytes.lua");

export interface RedisMemory {
  /** The memory that counts toward maxmemory, including the keys of other applications. */
  readonly usedBytes: number;
  /** Infinity if maxmemory is not set. */
  readonly maxBytes: number;
  /** Whether Redis can free memory by evicting the cache keys of other applications. */
  readonly canEvict?: boolean;
  /** Whether Redis evicts any key when it is full, and has no such cache. */
  readonly evictsTasks?: boolean;
}

export interface ByteCutoff {
  /** Removing the tasks that finished before this time meets the limit. Undefined if all tasks fit. */
  readonly endedBeforeMs: number | undefined;
  readonly tasksMeasured: number;
}

/** The data that retention can remove other than tasks. */
export interface Reclaimable {
  readonly hasExpiredKeys: boolean;
  readonly eventRecords: number;
}

/** Undefined if the server does not report its memory. */
export async function readMemory(redis: Redis): Promise<RedisMemory | undefined> {
  const info = await callRedis(() => redis.info("memory"));
  const usedBytes = infoNumber(info, "used_memory") - infoNumber(info, "mem_not_counted_for_evict");
  if (usedBytes <= 0) return undefined;
  const maxBytes = infoNumber(info, "maxmemory") || Infinity;
  const canEvict =
    evictsOnlyVolatileKeys(info) && (await countVolatileKeys(redis)) >= MIN_CACHE_KEYS;
  if (evictsAnyKey(info) && (await countVolatileKeys(redis)) < MIN_CACHE_KEYS)
    return { usedBytes, maxBytes, evictsTasks: true };
  return { usedBytes, maxBytes, canEvict };
}

/** Counts the keys that have a TTL, in all databases. */
async function countVolatileKeys(redis: Redis): Promise<number> {
  const info = await callRedis(() => redis.info("keyspace"));
  return [...info.matchAll(/,expires=(\d+)/g)].reduce((sum, [, count]) => sum + Number(count), 0);
}

/** Finds the finish time before which tasks of a status must be removed for the rest to fit in `maxBytes`. */
export async function findByteCutoff(
  keyspace: Keyspace,
  status: TaskStatus,
  maxBytes: number,
  set: RetentionSet = {},
): Promise<ByteCutoff> {
  let cursor = "";
  let remainingBytes = maxBytes;
  let tasksMeasured = 0;
  do {
    const args = [status, cursor, TASKS_PER_PAGE, remainingBytes, retentionSuffix(set)];
    const reply = await retainedBytesScript.call<[number, number, Buffer, Buffer]>(keyspace, args);
    const [taskCount, bytes, next, endedAt] = reply;
    tasksMeasured += taskCount;
    if (endedAt.length > 0) {
      return { endedBeforeMs: Math.floor(Number(endedAt.toString())) + 1, tasksMeasured };
    }
    remainingBytes -= bytes;
    cursor = next.toString();
  } while (cursor !== "");
  return { endedBeforeMs: undefined, tasksMeasured };
}
