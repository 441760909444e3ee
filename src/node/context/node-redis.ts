// A node's Redis connections: one for reads, one for the leader's writes, one for subscriptions, and one that
// tails events while there are watchers.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Redis } from "ioredis";
import { type Config, MIN_EVENT_BYTES } from "../../platform/config/schema.js";
import type { RedisConnectorClass } from "../../rpc/links/redis-connector.js";
import { AppliedIndexWatch } from "../../queue/redis/apply/applied-index-watch.js";
import type { QueueOwner } from "../../queue/redis/apply/applied-value.js";
import { unusableReason, RedisApplier } from "../../queue/redis/apply/applier.js";
import { type AuditFinding, RedisAudit } from "../../queue/redis/audit.js";
import type { RedisDumpOptions } from "../../queue/redis/dump.js";
import { RedisErasure } from "../../queue/redis/erasure.js";
import { EventReader } from "../../queue/redis/event-reader.js";
import { EventTail } from "../../queue/redis/event-tail.js";
import { RedisKeys } from "../../queue/redis/keys.js";
import { LogReader } from "../../queue/redis/log-reader.js";
import {
  LogWriter,
  ProgressWriter,
  SettingsWriter,
} from "../../queue/redis/apply/background-writes.js";
import { OperationReader } from "../../queue/redis/operation-reader.js";
import { QueueReader } from "../../queue/redis/queue-reader.js";
import { TaskReader } from "../../queue/redis/reader.js";
import { RedisRestorer } from "../../queue/redis/restorer.js";
import { StreamStore } from "../../queue/redis/stream-store.js";
import { StreamWatch } from "../../queue/redis/stream-watch.js";
import type { TypeTable } from "../../queue/state/type-table.js";
import { ReadPacer } from "../../queue/redis/read-pacer.js";
import { QueryReader } from "../../queue/redis/query-reader.js";
import { VariableReader } from "../../queue/redis/variable-reader.js";
import { HistoryStore } from "../../queue/statistics/history-store.js";
import {
  checkCommandAccess,
  checkChannelAccess,
  describeDenial,
} from "../../platform/redis/access.js";
import { serverWarningOf } from "../../platform/redis/inspection.js";
import {
  combinedState,
  RedisConnection,
  type RedisConnectionOptions,
  type RedisConnectionState,
} from "../../platform/redis/connection.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import type { RedisEndpoint } from "../../platform/redis/endpoint.js";

/** How long one read of definitions waits for Redis to apply their assignment. */
const DEFINITION_WAIT_MS = 1_000;

/** The event stream uses at most this share of Redis's maxmemory. */
const EVENTS_MEMORY_SHARE = 0.1;
const HISTORY_MEMORY_SHARE = 0.1;

function eventByteLimit(configuredBytes: number, maxMemoryBytes: number): number {
  const shareBytes = Math.floor(EVENTS_MEMORY_SHARE * maxMemoryBytes);
  return Math.min(configuredBytes, Math.max(MIN_EVENT_BYTES, shareBytes));
}

export interface NodeRedisOptions {
  readonly config: Config;
  readonly nodeId: string;
  readonly endpoint: RedisEndpoint;
  readonly connector?: RedisConnectorClass | undefined;
  /** By default, encrypted values stay encrypted. */
  readonly keyring?: Keyring | undefined;
}

export class NodeRedis {
  /** Set it once the state machine exists. */
  types: Pick<TypeTable, "names"> | undefined;
  readonly reader: TaskReader;
  /** Shares the connection of `reader`. */
  readonly operations: OperationReader;
  readonly queues: QueueReader;
  readonly variables: VariableReader;
  readonly queries: QueryReader;
  readonly history: HistoryStore;
  readonly applier: RedisApplier;
  readonly restorer: RedisRestorer;
  readonly erasure: RedisErasure;
  readonly progress: ProgressWriter;
  readonly logWriter: LogWriter;
  readonly settings: SettingsWriter;
  readonly logReader: LogReader;
  readonly streams: StreamStore;
  readonly streamWatch: StreamWatch;
  /** For the snapshots of this node. */
  readonly dump: RedisDumpOptions;
  readonly appliedWatch: AppliedIndexWatch;
  readonly eventReader: EventReader;
  readonly eventTail: EventTail;
  readonly #reader: RedisConnection;
  readonly #writer: RedisConnection;
  readonly #subscriber: RedisConnection;
  readonly #keys: RedisKeys;
  #owner: QueueOwner | undefined;
  /** The ping in flight, and the last time that anything was seen to arrive on its connection. */
  #probe: { readonly bytesRead: number; readonly heardAtMs: number } | undefined;

  /** Connects in the background, because a node with Raft state can start without Redis. */
  constructor({ config, nodeId, endpoint, connector, keyring }: NodeRedisOptions) {
    const { commandTimeoutMs } = config.redis;
    const keys = new RedisKeys(config.mesh);
    const sharedOptions = { endpoint, commandTimeoutMs, connector, keyPrefix: keys.prefix };
    const connect = (role: string, check?: RedisConnectionOptions["check"]): RedisConnection => {
      const name = `taskmesh-${nodeId}-${role}`;
      return new RedisConnection({ ...sharedOptions, name, check });
    };
    this.#keys = keys;
    const owner = (): QueueOwner | undefined => this.#owner;
    const checkUsable = (redis: Redis) => unusableReason(redis, keys, owner());
    this.#reader = connect("reader", checkUsable);
    this.#writer = connect("writer", async (redis) => {
      return describeDenial(await checkCommandAccess(redis, keys.prefix)) ?? checkUsable(redis);
    });
    this.#subscriber = connect("subscriber", async (redis) =>
      describeDenial(await checkChannelAccess(redis, keys.appliedChannel)),
    );
    this.#subscriber.followShardOf(this.#reader);
    const knownTypes = (): string[] => this.types?.names() ?? [];
    const readerOptions = {
      redis: this.#reader.client,
      keys,
      keyring,
      knownTypes,
      pacer: new ReadPacer(),
    };
    this.reader = new TaskReader(readerOptions);
    this.operations = new OperationReader(readerOptions);
    this.queues = new QueueReader(readerOptions);
    this.variables = new VariableReader(readerOptions);
    this.queries = new QueryReader(readerOptions);
    this.history = new HistoryStore(this.#reader.client, keys.prefix, () =>
      Math.min(config.history.maxBytes, HISTORY_MEMORY_SHARE * this.reader.maxMemoryBytes),
    );
    this.applier = new RedisApplier({
      redis: this.#writer.client,
      keys,
      maxEventRecords: config.events.maxEntries,
      maxEventBytes: () => eventByteLimit(config.events.maxBytes, this.reader.maxMemoryBytes),
      owner,
    });
    this.restorer = new RedisRestorer(this.#writer.client, keys, owner);
    this.erasure = new RedisErasure(readerOptions);
    this.progress = new ProgressWriter({ redis: this.#writer.client, keys, keyring });
    this.logWriter = new LogWriter({ redis: this.#writer.client, keys, keyring });
    this.settings = new SettingsWriter({ redis: this.#writer.client, keys });
    this.logReader = new LogReader(readerOptions);
    this.streams = new StreamStore(readerOptions);
    this.streamWatch = new StreamWatch(this.#subscriber, keys.streamsChannel);
    this.dump = { redis: this.#reader.client, keys };
    this.eventReader = new EventReader(readerOptions);
    this.eventTail = new EventTail({
      connect: () => connect("events"),
      commandTimeoutMs,
      keys,
      keyring,
    });
    this.appliedWatch = new AppliedIndexWatch({
      reader: this.#reader,
      subscriber: this.#subscriber,
      keys,
    });
  }

  /** From now on, rejects reads and writes if the keys hold another mesh's queue. */
  setOwner(owner: QueueOwner): void {
    this.#owner = owner;
  }

  /**
   * The definitions of these tasks, read once Redis has applied `minIndex`. Large data may limit the result to
   * the first few. @throws RedisUnavailable
   */
  async definitions(
    ids: readonly string[],
    minIndex: number,
  ): Promise<ReadonlyMap<string, TaskDefinition>> {
    const { reader, appliedWatch } = this;
    if (minIndex === 0) return reader.getDefinitions(ids);
    await appliedWatch.waitFor(minIndex, DEFINITION_WAIT_MS);
    return reader.readAtIndex(minIndex, () => reader.getDefinitions(ids));
  }

  /** Creates a consistency audit of Redis, which must reflect the log up to `minIndex`. */
  audit(minIndex: number, onFinding: (finding: AuditFinding) => void): RedisAudit {
    return new RedisAudit({
      redis: this.#reader.client,
      keys: this.#keys,
      minIndex,
      onFinding,
    });
  }

  /** The combined state of the permanent connections. It is disconnected if any of them is. */
  get state(): RedisConnectionState {
    return combinedState(this.#permanentConnections());
  }

  /** The Sentinel primary in use. */
  get primary(): RedisConnection["primary"] {
    return this.#writer.primary;
  }

  /** Pings Redis, unless a ping is in flight. See `silentForMs`. */
  probe(): void {
    const { client } = this.#reader;
    if (this.#probe !== undefined || client.status !== "ready") return;
    this.#probe = { bytesRead: client.stream.bytesRead, heardAtMs: performance.now() };
    const finish = (): void => (this.#probe = undefined);
    client.ping().then(finish, finish);
  }

  /** How long Redis has sent nothing while a ping is in flight. A ping that only waits for its turn gives 0. */
  get silentForMs(): number {
    const probe = this.#probe;
    if (probe === undefined) return 0;
    const { bytesRead } = this.#reader.client.stream;
    if (bytesRead !== probe.bytesRead) this.#probe = { bytesRead, heardAtMs: performance.now() };
    return bytesRead === probe.bytesRead ? performance.now() - probe.heardAtMs : 0;
  }

  /** Calls `listener` when a connection is lost or restored. */
  onChange(listener: () => void): void {
    for (const connection of this.#permanentConnections()) connection.onChange(listener);
  }

  /** Calls `listener` when the leader's write connection is established. */
  onConnected(listener: () => void): void {
    this.#writer.onChange(({ connected }) => {
      if (connected) listener();
    });
  }

  /** Calls `listener` on each connection to a Redis that is too old or evicts keys when full. */
  onWarning(listener: (warning: string) => void): void {
    this.onConnected(() => {
      void serverWarningOf(this.#writer.client).then((warning) => {
        if (warning !== undefined) listener(warning);
      });
    });
  }

  close(): void {
    this.appliedWatch.close();
    this.eventTail.close();
    for (const connection of this.#permanentConnections()) connection.close();
  }

  #permanentConnections(): readonly RedisConnection[] {
    return [this.#reader, this.#writer, this.#subscriber];
  }
}
