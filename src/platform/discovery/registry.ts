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
import { RegistryScripts } from "./registry-scripts.js";
import { RegistryWatch } from "./registry-watch.js";
import { type OwnMesh, RegistryWriter } from "./registry-writer.js";

/** Matches the configuration's default. */
const DEFAULT_MESH = "taskmesh";
const TTL_MS = 5_000;
const HEARTBEAT_MS = 1_000;
const REFRESH_MS = 2_500;
/** One heartbeat plus the maximum reconnect delay. */
const SETTLE_MS = 1_600;

export interface RegistryOptions {
  readonly mesh: string;
  readonly redis: Omit<RedisConnectionOptions, "name" | "logger">;
  readonly logger: BasicLogger;
  /** TTL of a record without a heartbeat. Default 5,000. */
  readonly ttlMs?: number;
  /** Default 1,000. */
  readonly heartbeatMs?: number;
  /** Default 2,500. */
  readonly refreshMs?: number;
  /** How long a record may be missing before it counts as removed. Default 1,600. */
  readonly missingGraceMs?: number;
}

export interface StartOptions {
  readonly nodeId: string;
  readonly starterId: string;
  readonly needsRedis: boolean;
}

export interface FormOptions {
  readonly nodeId: string;
  readonly expectedNodes: number;
  readonly voters: number;
  /** See FormationOptions. Default 1,600. */
  readonly settleMs?: number;
}

export class Registry {
  readonly #options: RegistryOptions;
  readonly watch: RegistryWatch;
  readonly #redis: RedisConnection;
  readonly #subscriber: RedisConnection;
  readonly #scripts: RegistryScripts;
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
    this.#scripts = new RegistryScripts(this.#redis.client, keys);
    this.watch = new RegistryWatch({
      redis: this.#redis,
      subscriber: this.#subscriber,
      scripts: this.#scripts,
      keys,
      refreshMs: options.refreshMs ?? REFRESH_MS,
      missingGraceMs: options.missingGraceMs ?? SETTLE_MS,
      logger,
    });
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
    const { mesh: name, ttlMs = TTL_MS } = this.#options;
    if (name === DEFAULT_MESH) {
      this.#activeWorkers ??= new ActiveWorkers({
        ...{ redis: this.#redis, registry: this.watch, ttlMs },
        connectToShardOf: (key) => this.#connect("taskmesh-active-workers", key),
        nodeId: record.id,
      });
    }
    return new RegistryWriter({
      redis: this.#redis,
      scripts: this.#scripts,
      record,
      mesh,
      ttlMs,
      heartbeatMs: this.#options.heartbeatMs ?? HEARTBEAT_MS,
      logger: this.#options.logger,
    });
  }

  /**
   * Acquires the node ID's startup lock, then refreshes the watch so that it reflects the previous lock
   * holder's writes.
   * @param needsRedis whether the node has no log yet
   */
  async acquireStartupLock(
    { nodeId, starterId, needsRedis }: StartOptions,
    signal: AbortSignal,
  ): Promise<() => Promise<void>> {
    const { logger, ttlMs = TTL_MS } = this.#options;
    const scripts = this.#scripts;
    const release = await acquireStartupLock(
      { scripts, nodeId, starterId, needsRedis, ttlMs, logger },
      signal,
    );
    await this.watch.refresh();
    return release;
  }

  /** See joinFormation. The watch and the node's writer must have been started. */
  form(options: FormOptions, signal: AbortSignal): Promise<FormationOutcome> {
    return joinFormation(
      {
        nodeId: options.nodeId,
        expectedNodes: options.expectedNodes,
        voters: options.voters,
        settleMs: options.settleMs ?? SETTLE_MS,
        scripts: this.#scripts,
        watch: this.watch,
        logger: this.#options.logger,
      },
      signal,
    );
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

// A startup lock per node ID. Without it, two processes starting concurrently with one ID would each find the
// ID unused, and both would join.

const RETRY_MS = 250;
/** Number of renewals per TTL. */
const RENEWALS_PER_TTL = 5;

export interface StartupLockOptions {
  readonly scripts: Pick<RegistryScripts, "updateStartupLock">;
  readonly nodeId: string;
  /** Identifies this process among others that are starting. Stable across restarts. */
  readonly starterId: string;
  readonly ttlMs: number;
  /** A node without a log must wait for Redis. A node with a log can start without it. */
  readonly needsRedis: boolean;
  readonly logger: BasicLogger;
}

/**
 * Acquires the startup lock and returns its release function. Call that once this process is serving as the
 * node or has stopped.
 * @throws NameTaken if another process keeps renewing the lock, for example while it waits to bootstrap a mesh
 */
async function acquireStartupLock(
  options: StartupLockOptions,
  signal: AbortSignal,
): Promise<() => Promise<void>> {
  const { scripts, nodeId, starterId, ttlMs, needsRedis, logger } = options;
  let firstSeen: { readonly holder: string; readonly atMs: number } | undefined;
  let lastMessage = "";
  for (;;) {
    signal.throwIfAborted();
    const holder = await scripts.updateStartupLock(nodeId, starterId, ttlMs).catch(() => undefined);
    if (holder === starterId || (holder === undefined && !needsRedis)) break;
    if (holder !== firstSeen?.holder) firstSeen = undefined;
    if (holder !== undefined) firstSeen ??= { holder, atMs: performance.now() };
    // An unrenewed lock would have expired by now.
    if (firstSeen !== undefined && performance.now() - firstSeen.atMs > ttlMs + RETRY_MS) {
      throw new NameTaken(nodeId, firstSeen.holder);
    }
    const text =
      holder === undefined
        ? "waiting for Redis, to find the other nodes"
        : `waiting for another process that is starting as ${nodeId} (${holder})`;
    if (text !== lastMessage) logger.info(text);
    lastMessage = text;
    await sleep(RETRY_MS, undefined, { signal }).catch(() => undefined);
  }
  const extend = (): unknown =>
    scripts.updateStartupLock(nodeId, starterId, ttlMs).catch(() => undefined);
  const timer = setInterval(extend, ttlMs / RENEWALS_PER_TTL);
  return async () => {
    clearInterval(timer);
    await scripts.updateStartupLock(nodeId, starterId, 0).catch(() => undefined);
  };
}
