// Maintains `workers:active`, the live nodes of the default mesh, for people who use redis-cli.
// taskmesh never reads it. It outlives the last node by the TTL of a record.
import { repeat, type StopRepeating } from "../timers/repeat.js";
import type { RedisConnection } from "../redis/connection.js";
import { isEvictionNear } from "../redis/eviction.js";
import type { RegistryView } from "./registry-watch.js";
import type { RegistryContext } from "./registry-scripts.js";

const KEY = "workers:active";

/**
 * ARGV holds the TTL in ms (0 for none), followed by the IDs. Redis lets a script that starts with DEL write
 * even when memory is full.
 */
const REPLACE_SCRIPT = `
redis.call("DEL", KEYS[1])
redis.call("SADD", KEYS[1], unpack(ARGV, 2))
if ARGV[1] ~= "0" then redis.call("PEXPIRE", KEYS[1], ARGV[1]) end
`;

export interface ActiveWorkersOptions extends RegistryContext {
  /** Opens a connection to the cluster shard that holds a key. */
  readonly connectToShardOf: (key: string) => RedisConnection;
  readonly registry: RegistryView;
  /** This process's node. The live node with the lowest ID writes the set. */
  readonly nodeId: string;
}

export class ActiveWorkers {
  readonly #options: ActiveWorkersOptions;
  readonly #writeInBackground = (): void => void this.#write().catch(ignoreFailure);
  readonly #unwatch: () => void;
  readonly #stopWriting: StopRepeating;
  /** In a cluster, the key is not in the mesh's slot. */
  #shard: RedisConnection | undefined;
  #lacksTtl = false;

  constructor(options: ActiveWorkersOptions) {
    this.#options = options;
    this.#unwatch = options.registry.onChange(this.#writeInBackground);
    this.#stopWriting = repeat(this.#writeInBackground, options.ttlMs / 2);
  }

  /** Call it before the registry's connection is closed. */
  stop(): void {
    this.#unwatch();
    this.#stopWriting();
    const { redis, ttlMs } = this.#options;
    if (this.#lacksTtl) (this.#shard ?? redis).client.pexpire(KEY, ttlMs).catch(ignoreFailure);
    this.#shard?.close();
  }

  async #write(): Promise<void> {
    const { redis, connectToShardOf, registry, nodeId, ttlMs } = this.#options;
    const ids = registry.records().map(({ id }) => id);
    if (ids[0] !== nodeId) return;
    if (redis.isCluster && this.#shard === undefined) {
      this.#shard = connectToShardOf(KEY);
      this.#shard.onChange(this.#writeInBackground);
    }
    const { client, state } = this.#shard ?? redis;
    if (!state.connected) return;
    // A TTL would let a volatile-* policy evict the set.
    this.#lacksTtl = isEvictionNear(await client.info("memory"));
    await client.eval(REPLACE_SCRIPT, 1, KEY, this.#lacksTtl ? 0 : ttlMs, ...ids);
  }
}

/** The Redis user may be limited to the mesh's keys, in which case the set is not written. */
function ignoreFailure(): void {}
