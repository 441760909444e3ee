// The living nodes of the default mesh under the name by which people look for them: `SMEMBERS workers:active`.
// Nothing reads it but they.
import type { RedisConnection } from "../redis/connection.js";
import type { RegistryView } from "./registry-watch.js";

const KEY = "workers:active";

export interface ActiveWorkersOptions {
  readonly redis: RedisConnection;
  readonly registry: RegistryView;
  /** The node of this process. Of all that live the first by name writes. */
  readonly nodeId: string;
  /** The key expires so long after the last node has gone. */
  readonly ttlMs: number;
}

export class ActiveWorkers {
  readonly #options: ActiveWorkersOptions;
  readonly #unwatch: () => void;
  readonly #timer: NodeJS.Timeout;

  constructor(options: ActiveWorkersOptions) {
    this.#options = options;
    const write = (): void => this.#write();
    this.#unwatch = options.registry.onChange(write);
    this.#timer = setInterval(write, options.ttlMs / 2);
  }

  stop(): void {
    this.#unwatch();
    clearInterval(this.#timer);
  }

  #write(): void {
    const { redis, registry, nodeId, ttlMs } = this.#options;
    const ids = registry.records().map(({ id }) => id);
    if (ids[0] !== nodeId || !redis.state.connected) return;
    const all = redis.client.multi().del(KEY).sadd(KEY, ids).pexpire(KEY, ttlMs).exec();
    // The user of Redis may be kept to the keys of the mesh: then there is no such set.
    all.catch(() => undefined);
  }
}
