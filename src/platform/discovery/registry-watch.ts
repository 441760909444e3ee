// Caches the registry in one process. The cache is updated through pub/sub and slow polling, and is retained
// while Redis is unavailable.
import { repeat, type StopRepeating } from "../timers/repeat.js";
import type { RedisConnection } from "../redis/connection.js";
import {
  decodeFormation,
  type Formation,
  decodeNodeRecord,
  encodeNodeRecord,
  type NodeRecord,
} from "./records.js";
import type { RegistryContent, RegistryContext } from "./registry-scripts.js";
import { SingleFlight } from "../collections/single-flight.js";

export interface RegistryChange {
  readonly added: readonly NodeRecord[];
  readonly updated: readonly NodeRecord[];
  readonly removed: readonly NodeRecord[];
  /** The current formation record. */
  readonly formation: Formation | undefined;
}

export type RegistryListener = (change: RegistryChange) => void;

/** Read-only view of the registry. */
export type RegistryView = Omit<RegistryWatch, "start" | "stop" | "refresh">;

export interface RegistryWatchOptions extends RegistryContext {
  /** A dedicated connection for the subscription. */
  readonly subscriber: RedisConnection;
}

export class RegistryWatch {
  readonly #options: RegistryWatchOptions;
  #records = new Map<string, NodeRecord>();
  #formation: Formation | undefined;
  #failure: string | undefined = "not read yet";
  /** When each known record was first found missing, on this process's monotonic clock. */
  readonly #missingSince = new Map<string, number>();
  /** IDs of nodes that left gracefully since the last refresh. */
  readonly #departed = new Set<string>();
  /** Invalid records, remembered so that each is logged once. */
  #invalidRecords = new Map<string, string>();
  readonly #listeners = new Set<RegistryListener>();
  readonly #refreshes = new SingleFlight(() => this.#readOnce());
  /** `#readOnce` handles its own failures. */
  readonly #refreshInBackground = (): void => void this.#refreshes.run();
  readonly #unwatch: (() => void)[] = [];
  readonly #onMessage = (_channel: string, message: string): void => {
    if (message.startsWith("left ")) this.#departed.add(message.slice("left ".length));
    this.#refreshInBackground();
  };
  #stopRefreshing: StopRepeating | undefined;
  #graceTimer: NodeJS.Timeout | undefined;
  #stopped = false;

  constructor(options: RegistryWatchOptions) {
    this.#options = options;
  }

  /** Whether the last read from Redis succeeded. */
  get redisReachable(): boolean {
    return this.#failure === undefined;
  }

  /** Why the last read failed. Undefined if it succeeded. */
  get redisError(): string | undefined {
    return this.#failure;
  }

  get formation(): Formation | undefined {
    return this.#formation;
  }

  /** Sorted by id. */
  records(): readonly NodeRecord[] {
    return [...this.#records.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  get(id: string): NodeRecord | undefined {
    return this.#records.get(id);
  }

  /** Calls the listener after each change, until the returned function is called. */
  onChange(listener: RegistryListener): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Starts watching. Resolves after the first read attempt, even if it fails. */
  async start(): Promise<void> {
    const { redis, subscriber, refreshMs } = this.#options;
    this.#unwatch.push(
      redis.onChange(({ connected }) => {
        if (connected) this.#refreshInBackground();
      }),
      subscriber.onChange(({ connected }) => {
        if (connected) this.#subscribeInBackground();
      }),
    );
    subscriber.client.on("message", this.#onMessage);
    this.#stopRefreshing = repeat(this.#refreshInBackground, refreshMs);
    if (subscriber.state.connected) this.#subscribeInBackground();
    await this.refresh();
  }

  stop(): void {
    this.#stopped = true;
    this.#stopRefreshing?.();
    clearTimeout(this.#graceTimer);
    for (const unwatch of this.#unwatch.splice(0)) unwatch();
    this.#options.subscriber.client.off("message", this.#onMessage);
    this.#listeners.clear();
  }

  /** Reads the registry immediately and returns whether Redis responded. Never rejects. */
  async refresh(): Promise<boolean> {
    await this.#refreshes.run();
    return this.redisReachable;
  }

  #subscribeInBackground(): void {
    const { subscriber, keys, logger } = this.#options;
    subscriber.client.subscribe(keys.channel).then(this.#refreshInBackground, (error: unknown) => {
      logger.debug({ err: error }, "registry: subscription failed, falling back to polling");
    });
  }

  async #readOnce(): Promise<void> {
    if (this.#stopped) return;
    try {
      const content = await this.#options.scripts.read();
      this.#failure = undefined;
      this.#applyContent(content);
    } catch (error) {
      const { error: reason } = this.#options.redis.state;
      this.#failure = reason ?? (error instanceof Error ? error.message : String(error));
      this.#options.logger.debug({ err: error }, "registry: read failed, using cached records");
    }
  }

  #applyContent(content: RegistryContent): void {
    const found = this.#decode(content.records);
    const added: NodeRecord[] = [];
    const updated: NodeRecord[] = [];
    for (const record of found.values()) {
      this.#missingSince.delete(record.id);
      const before = this.#records.get(record.id);
      if (before === undefined) added.push(record);
      else if (encodeNodeRecord(before) !== encodeNodeRecord(record)) updated.push(record);
    }
    const removed = this.#expireMissing(found);
    this.#departed.clear();
    this.#records = found;
    const formationChanged = this.#applyFormation(content.formation);
    if (added.length + updated.length + removed.length > 0 || formationChanged) {
      const change = { added, updated, removed, formation: this.#formation };
      for (const listener of [...this.#listeners]) listener(change);
    }
  }

  /** Returns the records to remove. Missing records still within the grace period are put back into `found`. */
  #expireMissing(found: Map<string, NodeRecord>): NodeRecord[] {
    const now = performance.now();
    const { missingGraceMs } = this.#options;
    const removed: NodeRecord[] = [];
    for (const [id, record] of this.#records) {
      if (found.has(id)) continue;
      const since = this.#missingSince.get(id) ?? now;
      if (this.#departed.has(id) || now - since >= missingGraceMs) {
        this.#missingSince.delete(id);
        removed.push(record);
      } else {
        this.#missingSince.set(id, since);
        found.set(id, record);
      }
    }
    clearTimeout(this.#graceTimer);
    if (this.#missingSince.size > 0)
      this.#graceTimer = setTimeout(this.#refreshInBackground, missingGraceMs);
    return removed;
  }

  /**
   * Returns whether the formation record changed. If it is missing, the cached one is kept because the mesh
   * still exists.
   */
  #applyFormation(text: string | undefined): boolean {
    const formation = text === undefined ? undefined : decodeFormation(text);
    if (formation === undefined) return false;
    const changed = JSON.stringify(formation) !== JSON.stringify(this.#formation);
    this.#formation = formation;
    return changed;
  }

  #decode(records: ReadonlyMap<string, string>): Map<string, NodeRecord> {
    const decoded = new Map<string, NodeRecord>();
    const invalidRecords = new Map<string, string>();
    for (const [id, text] of records) {
      const record = decodeNodeRecord(text);
      if (record?.id === id) {
        decoded.set(id, record);
        continue;
      }
      invalidRecords.set(id, text);
      if (this.#invalidRecords.get(id) !== text) {
        this.#options.logger.warn({ nodeId: id }, "registry: skipped an invalid record");
      }
    }
    this.#invalidRecords = invalidRecords;
    return decoded;
  }
}
