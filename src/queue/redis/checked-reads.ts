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

/** A call of `readAtIndex` in flight. */
interface OpenRead {
  readonly number: number;
  lowestIndex: number;
}

/** The open reads of one connection. */
class OpenReads {
  readonly #reads = new Set<OpenRead>();
  #count = 0;
  #highestIndex = 0;

  open(index: number): OpenRead {
    const read = { number: (this.#count += 1), lowestIndex: index };
    this.#highestIndex = Math.max(this.#highestIndex, index);
    this.#reads.add(read);
    return read;
  }

  close(read: OpenRead): void {
    this.#reads.delete(read);
  }

  /**
   * Call it when a command is sent whose reply starts with the applied position. That position counts for the reads
   * that are open now, because the command may be one of theirs. Returns the rest of the reply.
   */
  async track<Value>(reply: Promise<Value[]>): Promise<Value[]> {
    const count = this.#count;
    const [position, ...values] = await reply;
    const { index } = parseApplied(Buffer.isBuffer(position) ? position.toString() : null);
    for (const read of index < this.#highestIndex ? this.#reads : []) {
      if (read.number > count) break;
      read.lowestIndex = Math.min(read.lowestIndex, index);
    }
    return values;
  }
}

const readsByConnection = new WeakMap<Redis, OpenReads>();

function openReadsOf(redis: Redis): OpenReads {
  const reads = readsByConnection.get(redis) ?? new OpenReads();
  readsByConnection.set(redis, reads);
  return reads;
}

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
  const reads = openReadsOf(redis);
  const seen = reads.open(index);
  // Sent together with the first round trip of `read`, so that the same server handles both.
  const started = callRedis(() => redis.get(keys.applied)).then((position) =>
    requireIndex(parseApplied(position).index),
  );
  try {
    const [, result] = await Promise.all([started, read()]);
    requireIndex(seen.lowestIndex);
    return result;
  } finally {
    reads.close(seen);
  }
}

function run(keyspace: KeyspaceOptions, commands: readonly ReadCommand[]): Promise<unknown[]> {
  const args = commands.flatMap((command) => [command.length, ...command]);
  return openReadsOf(keyspace.redis).track(script.call<unknown[]>(keyspace, args));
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
    const reply = callRedis(() => redis.mgetBuffer([keys.applied, ...part]));
    values.push(...(await openReadsOf(redis).track(reply)));
  }
  const missing = [...names.entries()].filter(([at]) => !values[at]?.length);
  const reread = await lookUpValues(
    keyspace,
    missing.map(([, name]) => name),
  );
  for (const [n, [at]] of missing.entries()) values[at] = reread[n] ?? null;
  return values;
}
