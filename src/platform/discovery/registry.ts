// The entry point to a mesh's registry. It owns the Redis connections and the watch, creates a node's registry
// writer, and runs the bootstrap of a new mesh.
import { setTimeout as sleep } from "node:timers/promises";
import { RedisConnection, type RedisConnectionOptions } from "../redis/connection.js";
import { keyPrefix } from "../redis/endpoint.js";
import type { BasicLogger } from "../telemetry/logger.js";
import { ActiveWorkers } from "./active-workers.js";
import { NameTaken } from "./errors.js";
import { type FormationOutcome, joinFormation } from "./formation.js";
import { RegistryKeys } from "./keys.js";
import type { NodeRecord } from "./records.js";
import {
  RegistryScripts,
  type FormArguments,
  type RegistryContext,
  type RegistryTimings,
} from "./registry-scripts.js";
import { RegistryWatch } from "./registry-watch.js";
import { type OwnMesh, RegistryWriter } from "./registry-writer.js";

/** Matches the configuration's default. */
const DEFAULT_MESH = "taskmesh";
/** One heartbeat plus the maximum reconnect delay. */
const SETTLE_MS = 1_600;
const TIMINGS = { ttlMs: 5_000, heartbeatMs: 1_000, refreshMs: 2_500, missingGraceMs: SETTLE_MS };
const LOCK_RETRY_MS = 250;
const LOCK_RENEWALS_PER_TTL = 5;

export interface RegistryOptions extends Partial<RegistryTimings> {
  readonly mesh: string;
  readonly redis: Omit<RedisConnectionOptions, "name" | "logger">;
  readonly logger: BasicLogger;
}

export interface StartOptions {
  readonly nodeId: string;
  /** Identifies this process among others that are starting. Stable across restarts. */
  readonly starterId: string;
  /** A node without a log must wait for Redis. A node with a log can start without it. */
  readonly needsRedis: boolean;
}

export type FormOptions = Omit<FormArguments, "settleMs"> & Partial<FormArguments>;

export class Registry {
  readonly #options: RegistryOptions;
  readonly watch: RegistryWatch;
  readonly #redis: RedisConnection;
  readonly #subscriber: RedisConnection;
  readonly #context: RegistryContext;
  #activeWorkers: ActiveWorkers | undefined;

  /** Connects in the background without waiting for Redis. */
  constructor(options: RegistryOptions) {
    this.#options = options;
    const { logger } = options;
    const keys = new RegistryKeys(options.mesh);
    const prefix = keyPrefix(options.mesh);
    this.#redis = this.#connect("taskmesh-registry", prefix, logger);
    this.#subscriber = this.#connect("taskmesh-registry-watch", prefix);
    this.#subscriber.followShardOf(this.#redis);
    const scripts = new RegistryScripts(this.#redis.client, keys);
    this.#context = { ...TIMINGS, ...options, redis: this.#redis, scripts, keys };
    this.watch = new RegistryWatch({ ...this.#context, subscriber: this.#subscriber });
  }

  /** Starts the watch. Resolves after the first read attempt. */
  async start(): Promise<void> {
    await this.#waitForFirstAttempt();
    await this.watch.start();
  }

  /**
   * Creates a writer for this process's node. Start it to register.
   * @param mesh the mesh of the node's Raft state, if any
   */
  createWriter(record: Omit<NodeRecord, "meshId">, mesh: OwnMesh | undefined): RegistryWriter {
    if (this.#options.mesh === DEFAULT_MESH) {
      this.#activeWorkers ??= new ActiveWorkers({
        ...this.#context,
        registry: this.watch,
        connectToShardOf: (key) => this.#connect("taskmesh-active-workers", key),
        nodeId: record.id,
      });
    }
    return new RegistryWriter(this.#context, record, mesh);
  }

  /**
   * Acquires the node ID's startup lock, then refreshes the watch so that it reflects the previous lock
   * holder's writes. Without the lock, two processes starting concurrently with one ID would each find the ID
   * unused, and both would join.
   * @returns the release function, to call once this process is serving as the node or has stopped
   * @throws NameTaken if another process keeps renewing the lock, for example while it waits to bootstrap a mesh
   */
  async acquireStartupLock(
    { nodeId, starterId, needsRedis }: StartOptions,
    signal: AbortSignal,
  ): Promise<() => Promise<void>> {
    const { scripts, ttlMs, logger } = this.#context;
    const lockFor = (ms: number): Promise<string | undefined> =>
      scripts.updateStartupLock(nodeId, starterId, ms).catch(() => undefined);
    let firstSeen: { readonly holder: string; readonly atMs: number } | undefined;
    let lastMessage = "";
    for (;;) {
      signal.throwIfAborted();
      const holder = await lockFor(ttlMs);
      if (holder === starterId || (holder === undefined && !needsRedis)) break;
      if (holder !== firstSeen?.holder) firstSeen = undefined;
      if (holder !== undefined) firstSeen ??= { holder, atMs: performance.now() };
      // An unrenewed lock would have expired by now.
      if (firstSeen !== undefined && performance.now() - firstSeen.atMs > ttlMs + LOCK_RETRY_MS) {
        throw new NameTaken(nodeId, firstSeen.holder);
      }
      const text =
        holder === undefined
          ? "waiting for Redis, to find the other nodes"
          : `waiting for another process that is starting as ${nodeId} (${holder})`;
      if (text !== lastMessage) logger.info(text);
      lastMessage = text;
      await sleep(LOCK_RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
    const timer = setInterval(() => void lockFor(ttlMs), ttlMs / LOCK_RENEWALS_PER_TTL);
    await this.watch.refresh();
    return async () => {
      clearInterval(timer);
      await lockFor(0);
    };
  }

  /** See joinFormation. The watch and the node's writer must have been started. */
  form(options: FormOptions, signal: AbortSignal): Promise<FormationOutcome> {
    return joinFormation(this.#context, this.watch, { settleMs: SETTLE_MS, ...options }, signal);
  }

  /** Stops the watch and closes the connections. Stop the writer first. */
  close(): void {
    this.#activeWorkers?.stop();
    this.watch.stop();
    this.#redis.close();
    this.#subscriber.close();
  }

  #connect(name: string, prefix: string, logger?: BasicLogger): RedisConnection {
    return new RedisConnection({ ...this.#options.redis, keyPrefix: prefix, name, logger });
  }

  /** Resolves on connection or on the first failure, so that callers do not block on Redis. */
  async #waitForFirstAttempt(): Promise<void> {
    if (this.#redis.state.connected) return;
    await new Promise<void>((resolve) => {
      const unsubscribe = this.#redis.onChange(() => {
        unsubscribe();
        resolve();
      });
    });
  }
}
