// Reads queue state without a script of its own. A plain command cannot tell a lost key from one that never existed, so
// these reads go through ledger.lua. They throw RedisDamaged after a loss, and RedisUnavailable during a restore.
import type { Redis } from "ioredis";
import { parseApplied } from "./apply/applied-value.js";
import { callRedis, RedisBehind } from "./errors.js";
import { chunksOf, type KeyspaceOptions } from "./keyspace.js";
import { RedisScript } from "./script.js";

/** Limits the keys or commands of one call, because Redis blocks other clients while it runs. */
const MAX_READS_PER_CALL = 1_000;

const script = new RedisScript("read.lua");

export type ReadCommand = readonly [name: Uppercase<string>, ...args: (string | number)[]];

/** What the replies on one connection have shown of the applied index. */
interface Progress {
  index: number;
  /** For each call of `readAtIndex` in flight, the lowest index since it began. */
  readonly reads: Set<{ lowestIndex: number }>;
}

const progressByConnection = new WeakMap<Redis, Progress>();

/**
 * Runs `read`, and verifies that the server has applied the log up to `index` during each of its round trips. A rebuild
 * or a failover can take Redis back between two of them.
 * @throws RedisBehind
 */
export async function readAtIndex<T>(
  { redis, keys }: KeyspaceOptions,
  index: number,
  read: () => Promise<T>,
): Promise<T> {
  if (index === 0) return read();
  const requireIndex = (applied: number): void => {
    if (applied < index) throw new RedisBehind(applied, index);
  };
  const seen = { lowestIndex: index };
  // Sent together with the first round trip of `read`, so that the same server handles both. Replies before this one
  // belong to earlier reads.
  const started = callRedis(() => redis.get(keys.applied)).then((position) => {
    const { index: applied, reads } = recordPosition(redis, position);
    requireIndex(applied);
    return reads.add(seen);
  });
  try {
    const [, result] = await Promise.all([started, read()]);
    requireIndex(seen.lowestIndex);
    return result;
  } finally {
    (await started).delete(seen);
  }
}

function recordPosition(redis: Redis, position: Buffer | string | null | undefined): Progress {
  const { index } = parseApplied(position?.toString() ?? null);
  const progress = progressByConnection.get(redis) ?? { index, reads: new Set() };
  if (index < progress.index)
    for (const seen of progress.reads) seen.lowestIndex = Math.min(seen.lowestIndex, index);
  progress.index = index;
  progressByConnection.set(redis, progress);
  return progress;
}

async function run(
  keyspace: KeyspaceOptions,
  commands: readonly ReadCommand[],
): Promise<unknown[]> {
  const args = commands.flatMap((command) => [command.length, ...command]);
  const [position, ...replies] = await script.call<[Buffer | null, ...unknown[]]>(keyspace, args);
  recordPosition(keyspace.redis, position);
  return replies;
}

function decode(reply: unknown): unknown {
  if (Array.isArray(reply)) return reply.map(decode);
  return Buffer.isBuffer(reply) ? reply.toString() : reply;
}

/** Returns the replies in order, with strings as text. */
export async function readAll<Reply>(
  keyspace: KeyspaceOptions,
  commands: readonly ReadCommand[],
): Promise<Reply[]> {
  const calls = chunksOf(commands, MAX_READS_PER_CALL).map((part) => run(keyspace, part));
  return (await Promise.all(calls)).flat().map(decode) as Reply[];
}

export async function readOne<Reply>(
  keyspace: KeyspaceOptions,
  ...command: ReadCommand
): Promise<Reply> {
  return (await readAll(keyspace, [command]))[0] as Reply;
}

/** Reads small values that often do not exist. */
export async function lookUpValues(
  keyspace: KeyspaceOptions,
  names: readonly string[],
): Promise<(Buffer | null)[]> {
  const calls = chunksOf(names, MAX_READS_PER_CALL).map((part) =>
    run(keyspace, [["MGET", ...part]]),
  );
  return (await Promise.all(calls)).flat(2) as (Buffer | null)[];
}

/**
 * Reads values that usually exist, without copying them through Lua. The missing ones take a second round trip.
 * @param unguardedNames keys that the log does not determine; their values come last
 */
export async function readValues(
  keyspace: KeyspaceOptions,
  names: readonly string[],
  unguardedNames: readonly string[] = [],
): Promise<(Buffer | null)[]> {
  const { redis, keys } = keyspace;
  const values: (Buffer | null)[] = [];
  for (const part of chunksOf([...names, ...unguardedNames], MAX_READS_PER_CALL)) {
    const [position, ...found] = await callRedis(() => redis.mgetBuffer([keys.applied, ...part]));
    recordPosition(redis, position);
    values.push(...found);
  }
  const missing = [...names.entries()].filter(([at]) => !values[at]?.length);
  const reread = await lookUpValues(
    keyspace,
    missing.map(([, name]) => name),
  );
  for (const [n, [at]] of missing.entries()) values[at] = reread[n] ?? null;
  return values;
}
