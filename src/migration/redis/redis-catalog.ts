// Connects to BullMQ's Redis, which may be a cluster, and finds its queues and their workers. BullMQ has no index of
// its queues, so this scans the keys.
import type { Redis } from "ioredis";
import { createClient, setAddress } from "../../platform/redis/client.js";
import { clusterNodes, connectToShard, isCluster } from "../../platform/redis/cluster.js";
import { errorCode, isErrorReply } from "../../platform/redis/error-reply.js";
import { redisOf } from "../../sdk/bullmq/owner.js";
import { RedisQueue } from "./redis-queue.js";

export const REDIS_TIMEOUT_MS = 10_000;
const SCAN_COUNT = 2_000;
const META_SUFFIX = ":meta";
const CHILDREN_SUFFIX = ":dependencies";
/** BullMQ writes one of these as soon as a queue is used. */
const META_FIELDS = ["opts.maxLenEvents", "version", "paused"];

export class RedisCatalog {
  readonly #url: string;
  readonly #clients = new Set<Redis>();
  readonly #shards = new Map<string, Redis>();
  #seed: Redis;
  #primaries: Promise<readonly Redis[]> | undefined;
  #isCluster: Promise<boolean> | undefined;

  constructor(url: string) {
    this.#url = url;
    this.#seed = this.#createClient();
  }

  /** The server and the database, in the form in which a queue on the mesh records them. */
  get address(): string {
    return redisOf({ url: this.#url });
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

  /** Removes the locks that an import has left in place of the jobs of these queues. */
  async unlockMoved(queues: readonly RedisQueue[]): Promise<void> {
    for await (const [, keys] of this.#scan("*:lock"))
      for (const queue of queues) await queue.unlockMoved(keys);
  }

  /** For each of these queues, those with which it shares an unfinished flow as a parent or a child. */
  async linkedQueues(queueKeys: readonly string[]): Promise<Map<string, Set<string>>> {
    const links = new Map(queueKeys.map((key) => [key, new Set<string>()]));
    const queueOf = (jobKey: string): string =>
      queueKeys.find((key) => jobKey.startsWith(`${key}:`)) ?? "";
    for await (const [redis, keys] of this.#scan(`*${CHILDREN_SUFFIX}`)) {
      const reads = keys.map(async (key) => {
        const parent = queueOf(key);
        if (parent === "" || (await redis.type(key)) !== "set") return;
        for (const child of new Set((await redis.smembers(key)).map(queueOf))) {
          links.get(parent)?.add(child);
          links.get(child)?.add(parent);
        }
      });
      await Promise.all(reads);
    }
    return links;
  }

  /** In a cluster, BullMQ keeps all keys of a queue in one slot. */
  async open(key: string): Promise<RedisQueue> {
    const slot = (await this.#usesCluster()) ? (/\{([^}]+)\}/.exec(key)?.[1] ?? key) : "";
    let shard = slot === "" ? this.#seed : this.#shards.get(slot);
    if (shard === undefined) {
      this.#shards.set(slot, (shard = this.#createClient()));
      await connectToShard(shard, `${key}:`);
    }
    return new RedisQueue(shard, key, slot);
  }

  /** Opens a queue and limits later scans to its server. This needs no permission for INFO. */
  async openOnly(key: string): Promise<RedisQueue> {
    await connectToShard(this.#seed, `${key}:`);
    this.#primaries = Promise.resolve([this.#seed]);
    return new RedisQueue(this.#seed, key, "");
  }

  /** Returns a function that counts a queue's connected workers. It finds none if CLIENT LIST is disabled. */
  async workers(): Promise<(queue: { prefix: string; name: string }) => number> {
    // A worker in a cluster may have named its connection to any shard, or to several.
    const nodes = await this.#nodeClients().catch(() => []);
    const lists = await Promise.all(
      [this.#seed, ...nodes].map((redis) => redis.client("LIST").then(String, () => "")),
    );
    this.#disconnect(nodes);
    // Another database may have a queue of the same name. Not every server reports a client's database.
    const { db = 0 } = this.#seed.options;
    const isInDatabase = (line: string): boolean =>
      Number(/ db=(\d+)/.exec(line)?.[1] ?? db) === db;
    const servers = lists.map((list) =>
      list
        .split("\n")
        .filter(isInDatabase)
        .flatMap((line) => / name=(\S+)/.exec(line)?.[1] ?? []),
    );
    return ({ prefix, name }) => {
      const base = `${prefix}:${Buffer.from(name).toString("base64")}`;
      const isWorker = (one: string): boolean => one === base || one.startsWith(`${base}:w:`);
      return Math.max(...servers.map((names) => names.filter(isWorker).length));
    };
  }

  async close(): Promise<void> {
    await this.#primaries?.catch(() => undefined);
    this.#disconnect(this.#clients);
  }

  /** Starts again with new connections, because a shard may have another primary. Open the queues again. */
  async reset(): Promise<void> {
    await this.close();
    this.#seed = this.#createClient();
    this.#shards.clear();
    this.#primaries = this.#isCluster = undefined;
  }

  /** The client connects on its first command, which also reports connection errors. */
  #createClient(): Redis {
    const options = { lazyConnect: true, retryStrategy: () => null };
    const client = createClient({ url: this.#url }, REDIS_TIMEOUT_MS, options);
    this.#clients.add(client);
    return client.on("error", () => undefined);
  }

  #disconnect(clients: Iterable<Redis>): void {
    for (const client of clients) if (this.#clients.delete(client)) client.disconnect();
  }

  async #nodeClients(): Promise<Redis[]> {
    return (await clusterNodes(this.#seed)).map((node) => {
      const client = this.#createClient();
      setAddress(client, node);
      return client;
    });
  }

  async #findPrimaries(): Promise<Redis[]> {
    if (!(await this.#usesCluster())) return [this.#seed];
    const nodes = await this.#nodeClients();
    // A replica may be down. A primary that is down makes the whole cluster unavailable.
    const infos = await Promise.all(nodes.map((node) => node.info("replication").catch(() => "")));
    const primaries = nodes.filter((_, at) => infos[at]?.includes("role:master"));
    this.#disconnect(nodes.filter((node) => !primaries.includes(node)));
    return primaries;
  }

  #usesCluster(): Promise<boolean> {
    return (this.#isCluster ??= this.#seed.info("cluster").then(isCluster));
  }

  async *#scan(match: string): AsyncGenerator<[Redis, string[]]> {
    this.#primaries ??= this.#findPrimaries();
    for (const redis of await this.#primaries) {
      const pages = redis.scanStream({ match, count: SCAN_COUNT }) as AsyncIterable<string[]>;
      for await (const keys of pages) yield [redis, keys];
    }
  }
}

/** Explains an error reply of a Redis Cluster. Undefined for any other error. */
export function clusterErrorHint(error: unknown): string | undefined {
  switch (isErrorReply(error) ? errorCode(error) : "") {
    case "CROSSSLOT":
      return "a BullMQ queue in a Redis Cluster has a hash tag; include its braces, as in --prefix '{bull}' or --queue '{mail}'";
    case "MOVED":
    case "ASK":
    case "TRYAGAIN":
    case "CLUSTERDOWN":
      return "the queue's slot in the Redis Cluster is moving or unavailable; try again when the cluster is stable";
    default:
      return undefined;
  }
}
