// Runs this machine's Redis and Sentinel as members of a group. Sentinel decides which Redis is the primary. This
// module starts both in the role that the group expects, and requests a failover before a clean stop.
import { readdir, readFile } from "node:fs/promises";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { HostPort } from "../../../contract/input/host-port.js";
import {
  addressText,
  askSentinel,
  type GroupView,
  readView,
} from "../../../platform/redis/sentinel.js";
import { TopologyReader } from "../../../platform/redis/topology.js";
import type { Logger } from "../../../platform/telemetry/logger.js";
import { messageOf } from "../../exit.js";
import { ASK_TIMEOUT_MS } from "../probe.js";
import { chooseSocketPath } from "./control-socket.js";
import {
  type GroupState,
  newestState,
  type Placement,
  redisDirectives,
  savedState,
  sentinelDirectives,
} from "./group-config.js";
import { LocalServer } from "./local-server.js";
import { configFileOf, type RedisProcess } from "./redis-process.js";
import { ignoreMissing } from "./server-log.js";

/** How long to wait for the Sentinels to promote another Redis. */
const PROMOTION_TIMEOUT_MS = 8_000;
/** Sentinel reads a replica's role every 10 s, and needs up to three reads to convert a former primary. */
const REPLICA_TIMEOUT_MS = 30_000;
const POLL_MS = 100;
/** More replicas than any group has. */
const UNREACHABLE_REPLICA_COUNT = 1_000;

export interface MemberOptions extends Pick<
  RedisProcess,
  "program" | "env" | "restart" | "report"
> {
  readonly placement: Placement;
  readonly dataDir: string;
  readonly logger: Logger;
}

export class GroupMember {
  readonly placement: Placement;
  readonly redis: LocalServer;
  readonly sentinel: LocalServer;
  readonly #logger: Logger;
  /** Hosts that the Sentinel's next start omits. */
  #forgotten: readonly string[] = [];

  static async create(options: MemberOptions): Promise<GroupMember> {
    const socketOf = (name: string) => chooseSocketPath(path.join(options.dataDir, name));
    const sockets = { redis: await socketOf("redis"), sentinel: await socketOf("sentinel") };
    return new GroupMember(options, sockets);
  }

  private constructor(
    { dataDir, logger, ...common }: MemberOptions,
    sockets: Readonly<Record<RedisProcess["name"], string>>,
  ) {
    const { placement } = common;
    this.placement = placement;
    this.#logger = logger;
    const server = (name: RedisProcess["name"], directives: RedisProcess["directives"]) => {
      const folder = path.join(dataDir, name);
      return new LocalServer(
        { ...common, name, folder, socketPath: sockets[name], directives },
        logger,
      );
    };
    this.redis = server("redis", async () =>
      redisDirectives(placement, await this.#primaryToFollow()),
    );
    this.sentinel = server("sentinel", async () => {
      const state = await this.currentState();
      const peers = state.peers.filter(({ host }) => !this.#forgotten.includes(host));
      this.#forgotten = [];
      return sentinelDirectives(placement, { ...state, peers }, await this.#savedFile());
    });
  }

  get wasReady(): boolean {
    return this.redis.child.wasReady && this.sentinel.child.wasReady;
  }

  async start(): Promise<void> {
    await Promise.all([this.sentinel.child.start(), this.redis.child.start()]);
  }

  async stop(): Promise<void> {
    if (this.wasReady) {
      await this.#handOver().catch((error: unknown) =>
        this.#logger.warn(`stopping Redis without a handover: ${messageOf(error)}`),
      );
    }
    await Promise.all([this.redis.child.stop(), this.sentinel.child.stop()]);
  }

  async kill(): Promise<void> {
    await Promise.all([this.redis.child.kill(), this.sentinel.child.kill()]);
  }

  /** Unlike SENTINEL RESET, this leaves no period in which the Sentinel knows no peers or replicas. */
  async restartSentinel(withoutHosts: readonly string[] = []): Promise<void> {
    this.#forgotten = withoutHosts;
    await this.sentinel.child.takeDown();
    this.sentinel.child.bringUp();
  }

  /**
   * The newest state that this machine has saved or another Sentinel reports. In a new group, the first machine is
   * the primary. The Sentinels correct an outdated choice, and the mesh restores missing data from its log.
   */
  async currentState(): Promise<GroupState> {
    const { group, sentinel: self, redis } = this.placement;
    const saved = savedState(await this.#savedFile(), self);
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
    const hasData = (await readdir(this.redis.folder)).some((file) =>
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
    const { group, redis } = this.placement;
    await this.sentinel.call(async (client) => {
      let view: GroupView = await readView(client, group.name);
      if (view.primary.host !== redis.host || view.peers.every(({ downForMs }) => downForMs > 0))
        return;
      await this.#waitForReplicas();
      // Rejects writes, which the new primary would not receive. CLIENT PAUSE would also block the Sentinels.
      await this.redis.call((own) =>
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

  async #savedFile(): Promise<string> {
    return (await readFile(configFileOf(this.sentinel), "utf8").catch(ignoreMissing)) ?? "";
  }
}
