// Finds the BullMQ queues in a Redis, which may be a cluster. BullMQ has no index of them, so this scans the keys.
import type { Redis } from "ioredis";
import { isCluster } from "../../platform/redis/cluster.js";
import { BullRedis } from "./bullmq-redis.js";
import { RedisQueue } from "./redis-queue.js";

const SCAN_COUNT = 2_000;
const META_SUFFIX = ":meta";
/** BullMQ writes one of these as soon as a queue is used. */
const META_FIELDS = ["opts.maxLenEvents", "version", "paused"];

export class RedisCatalog {
  readonly #url: string;
  #seed: BullRedis;
  readonly #shards = new Map<string, BullRedis>();
  readonly #queues = new Map<string, RedisQueue>();
  #primaries: Promise<readonly Redis[]> | undefined;
  #isCluster: Promise<boolean> | undefined;

  constructor(url: string) {
    this.#url = url;
    this.#seed = new BullRedis(url);
  }

  async connect(): Promise<void> {
    await this.#usesCluster();
  }

  /** Returns the prefix and name of each queue, sorted. */
  async findQueues(): Promise<string[]> {
    const found = new Set<string>();
    for await (const [redis, keys] of this.#scan(`*${META_SUFFIX}`)) {
      const checks = keys.map(async (key) => {
        const queueKey = key.slice(0, -META_SUFFIX.length);
        if (!queueKey.includes(":") || (await redis.type(key)) !== "hash") return;
        const [maxEvents, version, paused] = await redis.hmget(key, ...META_FIELDS);
        // Another application may have a hash with such a name and a version.
        if (maxEvents !== null || version?.startsWith("bullmq") === true) found.add(queueKey);
        else if (paused !== null && (await redis.type(`${queueKey}:events`)) === "stream")
          found.add(queueKey);
      });
      await Promise.all(checks);
    }
    return [...found].sort();
  }

  /** Yields pages of the deduplication IDs that are in use, each with its queue. */
  async *deduplicationIds(queues: readonly RedisQueue[]): AsyncGenerator<[RedisQueue, string[]]> {
    for await (const [, keys] of this.#scan("*:de:*")) {
      for (const queue of queues) {
        const start = `${queue.key}:de:`;
        const ids = keys
          .filter((key) => key.startsWith(start))
          .map((key) => key.slice(start.length));
        if (ids.length > 0) yield [queue, ids];
      }
    }
  }

  async open(key: string): Promise<RedisQueue> {
    const known = this.#queues.get(key);
    if (known !== undefined) return known;
    const slot = (await this.#usesCluster()) ? (/\{([^}]+)\}/.exec(key)?.[1] ?? key) : "";
    let shard = slot === "" ? this.#seed : this.#shards.get(slot);
    if (shard === undefined) {
      this.#shards.set(slot, (shard = new BullRedis(this.#url)));
      await shard.connect(`${key}:`);
    }
    const queue = new RedisQueue(shard.client, key, slot);
    this.#queues.set(key, queue);
    return queue;
  }

  clientLists(): Promise<readonly string[]> {
    return this.#seed.clientLists();
  }

  async close(): Promise<void> {
    const primaries = (await this.#primaries?.catch(() => undefined)) ?? [];
    for (const { client } of [this.#seed, ...this.#shards.values()]) client.disconnect();
    for (const client of primaries) client.disconnect();
  }

  /** Starts again with new connections, because a shard may have another primary. Open the queues again. */
  async reset(): Promise<void> {
    await this.close();
    this.#seed = new BullRedis(this.#url);
    this.#shards.clear();
    this.#queues.clear();
    this.#primaries = this.#isCluster = undefined;
  }

  #usesCluster(): Promise<boolean> {
    return (this.#isCluster ??= this.#seed.client.info("cluster").then(isCluster));
  }

  async *#scan(match: string): AsyncGenerator<[Redis, string[]]> {
    this.#primaries ??= this.#usesCluster().then((usesCluster) =>
      usesCluster ? this.#seed.primaries() : [this.#seed.client],
    );
    for (const redis of await this.#primaries) {
      const pages = redis.scanStream({ match, count: SCAN_COUNT }) as AsyncIterable<string[]>;
      for await (const keys of pages) yield [redis, keys];
    }
  }
}
