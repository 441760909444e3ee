// Runs this machine's Redis and Sentinel as members of a group. Sentinel decides which Redis is the primary. This
// module starts both in the role that the group expects, and requests a failover before a clean stop.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Redis } from "ioredis";
import type { HostPort } from "../../../contract/input/host-port.js";
import type { RedisAddress } from "../../../platform/redis/endpoint.js";
import {
  addressText,
  askSentinel,
  type GroupView,
  readView,
  sentinelEndpoint,
  serverEndpoint,
  withClient,
} from "../../../platform/redis/sentinel.js";
import { TopologyReader } from "../../../platform/redis/topology.js";
import type { Logger } from "../../../platform/telemetry/logger.js";
import { messageOf } from "../../exit.js";
import { SupervisedChild } from "../supervised-child.js";
import {
  type GroupState,
  newestState,
  type Placement,
  redisDirectives,
  savedState,
  sentinelDirectives,
} from "./group-config.js";
import { configFileOf, type RedisProcess, redisSpec } from "./redis-process.js";

export const ASK_TIMEOUT_MS = 2_000;
/** How long to wait for the Sentinels to promote another Redis. */
const PROMOTION_TIMEOUT_MS = 8_000;
/** Sentinel reads a replica's role every 10 s, and needs up to three reads to convert a former primary. */
const REPLICA_TIMEOUT_MS = 30_000;
const POLL_MS = 100;
/** More replicas than any group has. */
const UNREACHABLE_REPLICA_COUNT = 1_000;

export class GroupMember {
  readonly placement: Placement;
  readonly redisFolder: string;
  readonly #sentinelFile: string;
  readonly #redis: SupervisedChild;
  readonly #sentinel: SupervisedChild;
  readonly #logger: Logger;
  /** Hosts that the Sentinel's next start omits. */
  #forgotten: readonly string[] = [];

  constructor(
    placement: Placement,
    dataDir: string,
    common: Pick<RedisProcess, "program" | "env" | "restart" | "report">,
    logger: Logger,
  ) {
    this.placement = placement;
    this.#logger = logger;
    const { group, redis, sentinel } = placement;
    const child = (
      name: RedisProcess["name"],
      endpoint: RedisAddress,
      directives: RedisProcess["directives"],
    ): SupervisedChild => {
      const folder = path.join(dataDir, name);
      // Unlike PING, this succeeds while Redis is loading its data.
      const checkReadiness = (): Promise<string | undefined> =>
        withClient(endpoint, ASK_TIMEOUT_MS, (client) => client.info("server")).then(
          () => undefined,
          messageOf,
        );
      const { url } = endpoint;
      return new SupervisedChild(
        redisSpec({ ...common, name, folder, url, directives, checkReadiness }),
        logger,
      );
    };
    this.redisFolder = path.join(dataDir, "redis");
    this.#sentinelFile = configFileOf({ name: "sentinel", folder: path.join(dataDir, "sentinel") });
    this.#redis = child("redis", serverEndpoint(group, redis), async () =>
      redisDirectives(placement, await this.#primaryToFollow()),
    );
    this.#sentinel = child("sentinel", sentinelEndpoint(group, sentinel), async () => {
      const state = await this.currentState();
      const peers = state.peers.filter(({ host }) => !this.#forgotten.includes(host));
      this.#forgotten = [];
      return sentinelDirectives(placement, { ...state, peers }, this.#savedFile());
    });
  }

  get wasReady(): boolean {
    return this.#redis.wasReady && this.#sentinel.wasReady;
  }

  async start(): Promise<void> {
    await Promise.all([this.#sentinel.start(), this.#redis.start()]);
  }

  async stop(): Promise<void> {
    if (this.wasReady) {
      await this.#handOver().catch((error: unknown) =>
        this.#logger.warn(`stopping Redis without a handover: ${messageOf(error)}`),
      );
    }
    await Promise.all([this.#redis.stop(), this.#sentinel.stop()]);
  }

  async kill(): Promise<void> {
    await Promise.all([this.#redis.kill(), this.#sentinel.kill()]);
  }

  /** Unlike SENTINEL RESET, this leaves no period in which the Sentinel knows no peers or replicas. */
  async restartSentinel(withoutHosts: readonly string[] = []): Promise<void> {
    this.#forgotten = withoutHosts;
    await this.#sentinel.takeDown();
    this.#sentinel.bringUp();
  }

  withRedis<T>(use: (redis: Redis) => Promise<T>): Promise<T> {
    const { group, redis } = this.placement;
    return withClient(serverEndpoint(group, redis), ASK_TIMEOUT_MS, use);
  }

  /**
   * The newest state that this machine has saved or another Sentinel reports. In a new group, the first machine is
   * the primary. The Sentinels correct an outdated choice, and the mesh restores missing data from its log.
   */
  async currentState(): Promise<GroupState> {
    const { group, sentinel: self, redis } = this.placement;
    const saved = savedState(this.#savedFile(), self);
    const others = (sentinels: readonly HostPort[]): HostPort[] => {
      const byHost = new Map(sentinels.map((one) => [one.host, one]));
      return [...byHost.values()].filter(({ host }) => host !== self.host);
    };
    const responses = await Promise.all(
      others([...group.sentinels, ...(saved?.peers ?? [])]).map((source) =>
        askSentinel(group, source, ASK_TIMEOUT_MS).then(
          (view) => [{ ...view, source }],
          () => [],
        ),
      ),
    );
    const newest = newestState([
      ...(saved === undefined ? [] : [{ ...saved, source: self }]),
      ...responses.flat(),
    ]);
    if (newest === undefined) {
      const [first = self] = group.sentinels;
      return { primary: { host: first.host, port: redis.port }, epoch: 0, peers: [] };
    }
    const { primary, epoch, peers, source } = newest;
    // Sentinels that have not met yet must wait for the first primary instead of electing another.
    return { primary, epoch, peers: peers.length === 0 ? [] : others([...peers, source]) };
  }

  /** A primary that restarts empty would empty its replicas, so it waits for one of them to be promoted. */
  async #primaryToFollow(): Promise<HostPort> {
    const hasData = readdirSync(this.redisFolder).some((file) =>
      /^appendonly(dir|\.aof)$/.test(file),
    );
    const deadlineMs = performance.now() + PROMOTION_TIMEOUT_MS;
    for (;;) {
      const { primary, peers } = await this.currentState();
      const mustWait = primary.host === this.placement.redis.host && !hasData && peers.length > 0;
      if (!mustWait || performance.now() > deadlineMs) return primary;
      await sleep(POLL_MS);
    }
  }

  async #handOver(): Promise<void> {
    const { group, sentinel, redis } = this.placement;
    await withClient(sentinelEndpoint(group, sentinel), ASK_TIMEOUT_MS, async (client) => {
      let view: GroupView = await readView(client, group.name);
      if (view.primary.host !== redis.host || view.peers.every(({ downForMs }) => downForMs > 0))
        return;
      await this.#waitForReplicas();
      // Rejects writes, which the new primary would not receive. CLIENT PAUSE would also block the Sentinels.
      await this.withRedis((own) =>
        own.config("SET", "min-replicas-to-write", UNREACHABLE_REPLICA_COUNT),
      );
      await client.call("SENTINEL", "FAILOVER", group.name);
      const deadlineMs = performance.now() + PROMOTION_TIMEOUT_MS;
      do {
        await sleep(POLL_MS);
        view = await readView(client, group.name);
      } while (view.isFailingOver && performance.now() < deadlineMs);
      if (view.primary.host === redis.host) throw new Error("no replica was promoted");
      this.#logger.info(`handed the Redis primary over to ${addressText(view.primary)}`);
    });
  }

  /** A Sentinel that still takes a returned replica for a former primary would undo its promotion. */
  async #waitForReplicas(): Promise<void> {
    const reader = new TopologyReader(this.placement.group);
    const deadlineMs = performance.now() + REPLICA_TIMEOUT_MS;
    while (performance.now() < deadlineMs) {
      const topology = await reader.read();
      const replicas =
        topology.kind === "group" ? topology.sentinels.flatMap((one) => one.replicas) : undefined;
      if (replicas?.every(({ isUp, isPromotable }) => isPromotable || !isUp) === true) break;
      await sleep(POLL_MS);
    }
    reader.close();
  }

  #savedFile(): string {
    return existsSync(this.#sentinelFile) ? readFileSync(this.#sentinelFile, "utf8") : "";
  }
}
