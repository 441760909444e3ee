// What every reader and writer of a mesh's keys needs: the connection, pipelines and a way to split replies.
import type { ChainableCommander, Redis } from "ioredis";
import { EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import { callRedis, toRedisError } from "./errors.js";
import type { RedisKeys } from "./keys.js";
import { ReadPacer } from "./read-pacer.js";

export interface KeyspaceOptions {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  /** By default, nothing is encrypted or decrypted. */
  readonly keyring?: Keyring | undefined;
  /** Shared by the readers of one connection. */
  readonly pacer?: ReadPacer | undefined;
  /** The types whose idempotency keys a search looks up, unless its filter names some. Default: none. */
  readonly knownTypes?: (() => readonly string[]) | undefined;
}

/** A mesh's keys on one connection. Every reader and writer throws RedisUnavailable if Redis is unavailable. */
export class Keyspace {
  readonly redis: Redis;
  readonly keys: RedisKeys;
  readonly keyring: Keyring;
  readonly pacer: ReadPacer;
  readonly knownTypes: () => readonly string[];

  constructor({
    redis,
    keys,
    keyring = EMPTY_KEYRING,
    pacer = new ReadPacer(),
    knownTypes = () => [],
  }: KeyspaceOptions) {
    this.redis = redis;
    this.keys = keys;
    this.keyring = keyring;
    this.pacer = pacer;
    this.knownTypes = knownTypes;
  }
}

/** Splits a list into consecutive parts of at most `size` items. */
export function chunksOf<T>(items: readonly T[], size: number): T[][] {
  const chunks: T[][] = [];
  for (let start = 0; start < items.length; start += size)
    chunks.push(items.slice(start, start + size));
  return chunks;
}

/** Splits a reply of alternating names and values. */
export function pairsOf<T>(reply: readonly T[]): [T, T][] {
  return chunksOf(reply, 2) as [T, T][];
}

/**
 * Returns the replies to the commands that `fill` adds, in order.
 * @throws RedisUnavailable or RedisRefused if a command failed
 */
export async function runPipeline(
  redis: Redis,
  fill: (pipeline: ChainableCommander) => void,
): Promise<readonly unknown[]> {
  const pipeline = redis.pipeline();
  fill(pipeline);
  if (pipeline.length === 0) return [];
  const results = await callRedis(() => pipeline.exec());
  return (results ?? []).map(([error, reply]) => {
    if (error !== null) throw toRedisError(error);
    return reply;
  });
}
