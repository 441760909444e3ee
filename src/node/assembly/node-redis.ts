// A node's Redis connections: one for reads, one for the leader's writes, one for subscriptions, and one that
// tails events while there are watchers.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Redis } from "ioredis";
import type { Config } from "../../platform/config/schema.js";
import type { RedisConnectorClass } from "../../rpc/links/redis-connector.js";
import { AppliedIndexWatch } from "../../queue/redis/apply/applied-watch.js";
import type { QueueOwner } from "../../queue/redis/apply/applied-value.js";
import { whyUnusable, RedisApplier } from "../../queue/redis/apply/applier.js";
import { type AuditFinding, RedisAudit } from "../../queue/redis/audit.js";
import type { RedisDumpOptions } from "../../queue/redis/dump.js";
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
import { VariableReader } from "../../queue/redis/variable-reader.js";
import { deniedAccess, deniedChannel, describeDenial } from "../../platform/redis/access.js";
import { warningOf } from "../../platform/redis/inspection.js";
import {
  combinedState,
  RedisConnection,
  type RedisConnectionOptions,
  type RedisConnectionState,
} from "../../platform/redis/connection.js";
import type { Seals } from "../../security/encryption/seals.js";
import type { RedisEndpoint } from "../../platform/redis/endpoint.js";

/** How long one read of definitions waits for Redis to apply their assignment. */
const DEFINITION_WAIT_MS = 1_000;

export interface NodeRedisOptions {
  readonly config: Config;
  readonly nodeId: string;
  readonly endpoint: RedisEndpoint;
  readonly connector?: RedisConnectorClass | undefined;
  /** By default, encrypted values stay encrypted. */
  readonly seals?: Seals | undefined;
}

export class NodeRedis {
  readonly reader: TaskReader;
  /** Shares the connection of `reader`. */
  readonly operations: OperationReader;
  readonly queues: QueueReader;
  readonly variables: VariableReader;
  readonly applier: RedisApplier;
  readonly restorer: RedisRestorer;
  readonly progress: ProgressWriter;
  readonly logWriter: LogWriter;
  readonly settings: SettingsWriter;
  readonly logReader: LogReader;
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

  /** Connects in the background, because a node with Raft state can start without Redis. */
  constructor({ config, nodeId, endpoint, connector, seals }: NodeRedisOptions) {
    const { commandTimeoutMs } = config.redis;
    const keys = new RedisKeys(config.mesh);
    const shared = { endpoint, commandTimeoutMs, connector, keyPrefix: keys.prefix };
    const connect = (role: string, check?: RedisConnectionOptions["check"]): RedisConnection => {
      const name = `taskmesh-${nodeId}-${role}`;
      return new RedisConnection({ ...shared, name, check });
    };
    this.#keys = keys;
    const owner = (): QueueOwner | undefined => this.#owner;
    const unusable = (redis: Redis) => whyUnusable(redis, keys, owner());
    this.#reader = connect("reader", unusable);
    this.#writer = connect("writer", async (redis) => {
      return describeDenial(await deniedAccess(redis, keys.prefix)) ?? unusable(redis);
    });
    this.#subscriber = connect("subscriber", async (redis) =>
      describeDenial(await deniedChannel(redis, keys.appliedChannel)),
    );
    this.#subscriber.followShardOf(this.#reader);
    const reading = { redis: this.#reader.client, keys, seals };
    this.reader = new TaskReader(reading);
    this.operations = new OperationReader(reading);
    this.queues = new QueueReader(this.#reader.client, keys);
    this.variables = new VariableReader(reading);
    this.applier = new RedisApplier({
      redis: this.#writer.client,
      keys,
      maxEventRecords: config.events.maxEntries,
      owner,
    });
    this.restorer = new RedisRestorer(this.#writer.client, keys, owner);
    this.progress = new ProgressWriter(this.#writer.client, keys, seals);
    this.logWriter = new LogWriter(this.#writer.client, keys, seals);
    this.settings = new SettingsWriter(this.#writer.client, keys);
    this.logReader = new LogReader(reading);
    this.dump = { redis: this.#reader.client, keys };
    this.eventReader = new EventReader(reading);
    this.eventTail = new EventTail({
      connect: () => connect("events"),
      commandTimeoutMs,
      keys,
      seals,
    });
    this.appliedWatch = new AppliedIndexWatch({
      reader: this.#reader,
      subscriber: this.#subscriber,
      keys,
    });
  }

  /** From now on, rejects reads and writes if the keys hold another mesh's queue. */
  belongsTo(owner: QueueOwner): void {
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
    const found = await reader.reflecting(minIndex, () => reader.getDefinitions(ids));
    // Large data takes a second read, before which Redis may have been wiped.
    return reader.reflecting(minIndex, () => Promise.resolve(found));
  }

  /** Creates a consistency audit of Redis, which must reflect the log up to `shows`. */
  audit(shows: number, onFinding: (finding: AuditFinding) => void): RedisAudit {
    return new RedisAudit({ redis: this.#reader.client, keys: this.#keys, shows, onFinding });
  }

  /** The combined state of the permanent connections. It is disconnected if any of them is. */
  get state(): RedisConnectionState {
    return combinedState(this.#always());
  }

  /** Calls `listener` when a connection is lost or restored. */
  onChange(listener: () => void): void {
    for (const connection of this.#always()) connection.onChange(listener);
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
      void warningOf(this.#writer.client).then((warning) => {
        if (warning !== undefined) listener(warning);
      });
    });
  }

  close(): void {
    this.appliedWatch.close();
    this.eventTail.close();
    for (const connection of this.#always()) connection.close();
  }

  #always(): readonly RedisConnection[] {
    return [this.#reader, this.#writer, this.#subscriber];
  }
}
