// Opens the Redis data of earlier releases.
import { ownerArgument, type QueueOwner } from "./apply/applied-value.js";
import { readOne } from "./checked-reads.js";
import type { Keyspace } from "./keyspace.js";
import { RedisScript } from "./script.js";
import { RedisScrubber } from "./scrubber.js";

/** A step blocks Redis for a few milliseconds. */
const ITEMS_PER_STEP = 500;

const conversionScript = new RedisScript("old-redis.lua");

/**
 * Adds the indexes that the data lacks, if any. Returns whether it lacked one. Damaged data is marked for a rebuild
 * instead, because the ledger would record the damage as correct.
 * @param beforeStep throws to abort
 */
export async function convertOldRedis(
  keyspace: Keyspace,
  owner: QueueOwner | undefined,
  beforeStep: () => void,
): Promise<boolean> {
  const step = async (size: number): Promise<boolean> =>
    (await conversionScript.call<number>(keyspace, [ownerArgument(owner), size])) === 1;
  if (!(await step(0))) return false;
  await new RedisScrubber(keyspace).findDamage(beforeStep);
  do beforeStep();
  while (await step(ITEMS_PER_STEP));
  return true;
}

/**
 * A task from before mesh version 4 enters the index by unique key only when it finishes. Returns all tasks
 * with the key if its holder is missing from the index, and otherwise undefined.
 */
export async function unindexedKeyCandidates(
  keyspace: Keyspace,
  uniqueKey: string,
): Promise<string[] | undefined> {
  const index = keyspace.keys.keyed("unique", uniqueKey);
  const holder = await readOne<string | null>(keyspace, "GET", keyspace.keys.unique(uniqueKey));
  if (holder === null || (await readOne(keyspace, "ZSCORE", index, holder)) !== null)
    return undefined;
  return [holder, ...(await readOne<string[]>(keyspace, "ZRANGE", index, 0, -1))];
}
