// A process's managed connection to Redis. Commands fail fast while Redis is unavailable, and the connection
// retries indefinitely. Its state and failure reason are observable.
import type { AbstractConnector, Redis } from "ioredis";
import type { BasicLogger } from "../telemetry/logger.js";
import { addressOf, type ClientOptions, createClient } from "./client.js";
import { isClusterDown, movedTo, ShardRouter } from "./cluster.js";
import type { RedisEndpoint } from "./endpoint.js";
import { selectFailureOf } from "./error-reply.js";
import { probeWhenIdle } from "./idle-probe.js";
import { PrimaryConnector, type PrimaryInUse } from "./primary-connector.js";

/** Initial and maximum reconnect delay. The maximum limits how long a node takes to reconnect. */
const RECONNECT_MIN_MS = 50;
const RECONNECT_MAX_MS = 500;
/** Higher exponents would only exceed the maximum delay. */
const RECONNECT_MAX_DOUBLINGS = 4;
/** Poll interval while the server is loading its data. */
const LOADING_RETRY_MS = 500;

/** A replica's reply to a write. Older servers add a prefix if it comes from a script. */
const READ_ONLY = /^READONLY|-READONLY/;

/** The ioredis error for a connection that it is about to close. */
const NOT_WRITABLE = /^Stream isn't writeable/;

export interface RedisConnectionOptions {
  readonly endpoint: RedisEndpoint;
  /** Prefix of the keys that will be used. It selects the shard of a Redis Cluster. */
  readonly keyPrefix?: string;
  /** After this long without a reply, the command fails and the client reconnects. */
  readonly commandTimeoutMs: number;
  /** Interval between pings on an idle connection. Default 2,000. */
  readonly probeEveryMs?: number;
  /** Shown by CLIENT LIST. */
  readonly name: string;
  /** Wraps the sockets, which are those of `primary` if the endpoint is a Sentinel group. */
  readonly connector?:
    (new (target: unknown, primary?: AbstractConnector) => AbstractConnector) | undefined;
  /** Logs disconnections, their reasons and reconnections. */
  readonly logger?: BasicLogger | undefined;
  /**
   * Runs after each connect. Returns why the server is unusable, or undefined. The client keeps reconnecting
   * until the check passes.
   */
  readonly check?: ((client: Redis) => Promise<string | undefined>) | undefined;
}

export interface RedisConnectionState {
  readonly connected: boolean;
  /** Why the connection is down, if known. Undefined while it is healthy. */
  readonly error: string | undefined;
}

/**
 * A single connection with no offline queue. Commands are rejected immediately while it is down. Commands in
 * flight when it breaks fail, and may or may not have run. Subscribers must resubscribe and read what they
 * missed.
 */
export class RedisConnection {
  readonly #options: RedisConnectionOptions;
  readonly client: Redis;
  readonly #router: ShardRouter | undefined;
  #primary: PrimaryConnector | undefined;
  #currentState: RedisConnectionState = { connected: false, error: undefined };
  readonly #listeners = new Set<(state: RedisConnectionState) => void>();
  readonly #stopProbing: () => void;
  #reconnectTimer: NodeJS.Timeout | undefined;
  /** Number of connections made so far. */
  #connectionCount = 0;
  #closed = false;

  constructor(options: RedisConnectionOptions) {
    this.#options = options;
    const { endpoint, commandTimeoutMs, keyPrefix } = options;
    this.client = createClient(endpoint, commandTimeoutMs, this.#clientOptions(options));
    if ("url" in endpoint && keyPrefix !== undefined) {
      this.#router = new ShardRouter(this.client, keyPrefix);
    }
    this.client.on("connect", () => this.#reportIfLoading());
    this.client.on("ready", () => void this.#check());
    this.client.on("close", () =>
      this.#setState({ connected: false, error: this.#currentState.error }),
    );
    // Without a listener, a socket error would crash the process.
    this.client.on("error", (error: Error) => this.#recordError(error));
    this.client.on("end", () => this.#scheduleReconnect());
    this.#stopProbing = probeWhenIdle(this.client, options.probeEveryMs);
  }

  get state(): RedisConnectionState {
    return this.#currentState;
  }

  /**
   * The Sentinel primary that this connection uses, or keeps trying to reach. Undefined without Sentinel, and
   * until a Sentinel has responded.
   */
  get primary(): PrimaryInUse | undefined {
    return this.#primary?.inUse;
  }

  /** False until the first connection has been made. */
  get isCluster(): boolean {
    return this.#router?.isCluster ?? false;
  }

  /** Calls `listener` on each change. Returns a function that unsubscribes. */
  onChange(listener: (state: RedisConnectionState) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Keeps this connection on the same cluster node as `other`. A subscriber is never sent MOVED, and
   * would silently miss messages on a node that has been removed from the cluster.
   */
  followShardOf(other: RedisConnection): void {
    other.onChange(({ connected }) => {
      const ownAddress = addressOf(this.client);
      const target = addressOf(other.client);
      const hasMoved = ownAddress.host !== target.host || ownAddress.port !== target.port;
      if (connected && hasMoved) this.#router?.redirect(target);
    });
  }

  /** Closes the connection permanently. Commands in flight fail. */
  close(): void {
    this.#stopProbing();
    clearTimeout(this.#reconnectTimer);
    this.#listeners.clear();
    this.#closed = true;
    this.#primary?.close();
    this.client.disconnect();
  }

  async #check(): Promise<void> {
    const { check } = this.#options;
    const connection = ++this.#connectionCount;
    const isCurrent = (): boolean =>
      connection === this.#connectionCount &&
      this.client.status === "ready" &&
      this.#router?.isRedirecting !== true;
    let reason = await this.#router?.locatePrimary().catch(() => undefined);
    if (!isCurrent()) return;
    // An error in the check does not show that the server is unusable. Later commands will surface it.
    reason ??= await check?.(this.client).catch(() => undefined);
    if (!isCurrent()) return;
    this.#setState({ connected: reason === undefined, error: reason });
    // `#scheduleReconnect` reconnects.
    if (reason !== undefined) this.client.disconnect();
  }

  #recordError(error: Error): void {
    // This error is a side effect of the disconnection and would hide its cause.
    if (NOT_WRITABLE.test(error.message)) return;
    this.#setState({ connected: this.#currentState.connected, error: errorMessageOf(error) });
  }

  #setState(next: RedisConnectionState): void {
    const before = this.#currentState;
    if (this.#closed || (next.connected === before.connected && next.error === before.error))
      return;
    this.#currentState = next;
    this.#logStateChange(before);
    for (const listener of [...this.#listeners]) listener(next);
  }

  #logStateChange(before: RedisConnectionState): void {
    const { name, logger } = this.#options;
    const { connected, error } = this.#currentState;
    if (connected && before.error !== undefined) logger?.info(`${name}: Redis is back`);
    else if (!connected) {
      logger?.warn({ reason: error }, `${name}: Redis is not reachable, retrying`);
    }
  }

  /** ioredis stops reconnecting if its connector fails, for example if no sentinel responds. */
  #scheduleReconnect(): void {
    if (this.#closed) return;
    clearTimeout(this.#reconnectTimer);
    this.#reconnectTimer = setTimeout(() => {
      this.client.connect().catch(() => undefined);
    }, RECONNECT_MAX_MS);
  }

  /** Reports a loading server, because ioredis waits for it silently. */
  #reportIfLoading(): void {
    this.client.info("persistence").then(
      (text) => {
        if (this.#currentState.connected || !/^loading:1/m.test(text)) return;
        this.#setState({ connected: false, error: "LOADING Redis is loading its data" });
      },
      () => undefined,
    );
  }

  #connectorOptions({
    endpoint,
    commandTimeoutMs,
    connector,
  }: RedisConnectionOptions): ClientOptions {
    if ("url" in endpoint) return connector === undefined ? {} : { Connector: connector };
    const primary = new PrimaryConnector(endpoint, commandTimeoutMs);
    this.#primary = primary;
    // ioredis calls this with `new`, which yields the returned object.
    function Connector(target: unknown): AbstractConnector {
      return connector === undefined ? primary : new connector(target, primary);
    }
    return { Connector: Connector as unknown as new (target: unknown) => AbstractConnector };
  }

  #clientOptions(options: RedisConnectionOptions): ClientOptions {
    const { commandTimeoutMs, name } = options;
    return {
      ...this.#connectorOptions(options),
      connectionName: name,
      // A hung server keeps its sockets open. Without this, commands would time out one by one and all stay
      // queued in the client.
      socketTimeout: commandTimeoutMs,
      maxLoadingRetryTime: LOADING_RETRY_MS,
      enableOfflineQueue: false,
      autoResubscribe: false,
      autoResendUnfulfilledCommands: false,
      maxRetriesPerRequest: 0,
      retryStrategy: (attempt: number) =>
        this.#primary?.hasMoved === true
          ? 0
          : Math.min(
              RECONNECT_MAX_MS,
              RECONNECT_MIN_MS * 2 ** Math.min(attempt - 1, RECONNECT_MAX_DOUBLINGS),
            ),
      // After a failover, the old primary replies READONLY. Reconnecting finds the new one.
      reconnectOnError: (error: Error) => {
        const target = movedTo(this.client, error);
        if (target !== undefined) this.#router?.redirect(target);
        // A primary that is cut off from its cluster replies CLUSTERDOWN; another node may have the slot.
        const isCutOff = this.#currentState.connected && isClusterDown(error);
        if (!isCutOff && !READ_ONLY.test(error.message)) return false;
        this.#recordError(error);
        return !this.client.stream.writableEnded;
      },
    };
  }
}

/** Returns the state of the first unhealthy connection, or a healthy state if there is none. */
export function combinedState(connections: readonly RedisConnection[]): RedisConnectionState {
  const states = connections.map(({ state }) => state);
  return (
    states.find(({ connected }) => !connected) ??
    states.find(({ error }) => error !== undefined) ?? { connected: true, error: undefined }
  );
}

/** Node reports a refused dual-stack connect as an AggregateError with an empty message. */
function errorMessageOf(error: Error & { code?: unknown }): string {
  if (error.message !== "") return selectFailureOf(error) ?? error.message;
  return typeof error.code === "string" ? error.code : error.name;
}
