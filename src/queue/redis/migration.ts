// Reads the Redis data of releases before mesh version 4. scripts/lib/migration.lua is the part that runs in Redis.
import { readOne } from "./checked-reads.js";
import type { Keyspace } from "./keyspace.js";

/**
 * Those releases had no index by unique key, and their tasks enter it only when they finish. Returns all tasks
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
