// Reads the Redis data of releases before mesh version 4. scripts/lib/migration.lua is the part that runs in Redis.
import { callRedis } from "./errors.js";
import type { Keyspace } from "./keyspace.js";

/**
 * Those releases had no index by unique key, and their tasks enter it only when they finish. Returns all tasks
 * with the key if its holder is missing from the index, and otherwise undefined.
 */
export function unindexedKeyCandidates(
  { redis, keys }: Keyspace,
  uniqueKey: string,
): Promise<string[] | undefined> {
  const index = keys.keyed("unique", uniqueKey);
  return callRedis(async () => {
    const holder = await redis.get(keys.unique(uniqueKey));
    if (holder === null || (await redis.zscore(index, holder)) !== null) return undefined;
    return [holder, ...(await redis.zrange(index, 0, "-1"))];
  });
}
