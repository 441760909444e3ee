// Runs this machine's Redis and Sentinel as members of a group. Sentinel decides which Redis is the primary. This
// module starts both in the role that the group expects, and stops them so that a restart copies nothing.
import { readFile } from "node:fs/promises";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { HostPort } from "../../contract/input/host-port.js";
import {
  addressText,
  askSentinel,
  serverEndpoint,
  withClient,
} from "../../platform/redis/sentinel.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { messageOf } from "../../tooling/exit.js";
import { ASK_TIMEOUT_MS } from "../children/probe.js";
import { AddressBook } from "./address-book.js";
import { announceStop, outlastPrimary, saveAndStop } from "./clean-stop.js";
import { chooseSocketPath } from "./control-socket.js";
import { aofBytes, hasCurrentDump, removeDump } from "./data-files.js";
import {
  type GroupState,
  newestState,
  type Placement,
  redisDirectives,
  savedState,
  sentinelDirectives,
} from "./group-config.js";
import { handOver, PROMOTION_TIMEOUT_MS } from "./handover.js";
import { LocalServer } from "./local-server.js";
import { claimedEpoch } from "./recovery-claim.js";
import { configFileOf, type Directive, type RedisProcess } from "./redis-process.js";
import { readRedisFacts } from "./server-facts.js";
import { ignoreMissing } from "./server-log.js";

/** The stop timeouts of the systemd units and of the chart's pods allow for this. */
export const STOP_TIMEOUT_MS = 55_000;
/** Loading more than this takes longer than a failover. */
const QUICK_LOAD_BYTES = 128 * 1_048_576;
const POLL_MS = 100;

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
  readonly dataDir: string;
  readonly book: AddressBook;
  /** The edition of the book that each process has been given. */
  readonly editions = { redis: "", sentinel: "" };
  readonly redis: LocalServer;
  readonly sentinel: LocalServer;
  readonly #logger: Logger;
  /** Hosts that the Sentinel's next start omits. */
  #forgotten: readonly string[] = [];

  static async create(options: MemberOptions): Promise<GroupMember> {
    const socketOf = (name: string) => chooseSocketPath(path.join(options.dataDir, name));
    const sockets = { redis: await socketOf("redis"), sentinel: await socketOf("sentinel") };
    const { group, sentinel } = options.placement;
    const hosts = [sentinel, ...group.sentinels].map(({ host }) => host);
    return new GroupMember(options, sockets, await AddressBook.open(options.dataDir, hosts));
  }

  private constructor(
    { dataDir, logger, ...common }: MemberOptions,
    sockets: Readonly<Record<RedisProcess["name"], string>>,
    book: AddressBook,
  ) {
    const { placement } = common;
    this.placement = placement;
    this.dataDir = dataDir;
    this.book = book;
    this.#logger = logger;
    const server = (name: RedisProcess["name"], directives: RedisProcess["directives"]) => {
      const folder = path.join(dataDir, name);
      return new LocalServer(
        { ...common, name, folder, socketPath: sockets[name], directives },
        logger,
      );
    };
    this.redis = server("redis", () => this.#redisDirectives());
    this.sentinel = server("sentinel", async () => {
      const state = await this.currentState();
      const peers = state.peers.filter(({ host }) => !this.#forgotten.includes(host));
      this.#forgotten = [];
      const savedFile = await this.#savedFile();
      await book.save();
      this.editions.sentinel = book.edition;
      return sentinelDirectives(placement, { ...state, peers }, savedFile, (host) =>
        book.spelling(host),
      );
    });
  }

  get wasReady(): boolean {
    return this.redis.child.wasReady && this.sentinel.child.wasReady;
  }

  async start(): Promise<void> {
    await Promise.all([this.sentinel.child.start(), this.redis.child.start()]);
  }

  /** Call this when the machine begins to stop, so that no other machine hands the primary to it. */
  async announceStop(): Promise<void> {
    // `stop` reports a Redis that does not respond.
    if (this.wasReady) await announceStop(this.redis).catch(() => undefined);
  }

  async stop(): Promise<void> {
    const deadlineMs = performance.now() + STOP_TIMEOUT_MS;
    const warn = (consequence: string) => (error: unknown) =>
      this.#logger.warn(`${consequence}: ${messageOf(error)}`);
    const { redis, sentinel } = this;
    for (const { child } of [redis, sentinel]) child.thaw();
    if (this.wasReady) {
      const primary = await handOver(this).catch(warn("stopping Redis without a handover"));
      if (primary) this.#logger.info(`handed the Redis primary over to ${addressText(primary)}`);
    }
    // If all machines stop, no Sentinel may remain to mistake the saving primary for a dead one.
    await sentinel.child.stop();
    if (redis.child.wasReady && redis.child.pid !== undefined) {
      await outlastPrimary(redis, this.placement.group)
        .then(() => saveAndStop(redis, deadlineMs))
        .catch(warn("Redis has saved no dump, so it will need a full sync"));
    }
    await redis.child.stop();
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
   * The newest state that this machine has saved or claimed, or that another Sentinel reports. In a new group, the
   * first machine is the primary. The Sentinels correct an outdated choice, and the mesh restores missing data from
   * its log.
   */
  async currentState(): Promise<GroupState> {
    const { group, sentinel: self, redis } = this.placement;
    // The claim is read first, because it is dropped once it has been saved.
    const claimed = await claimedEpoch(this.dataDir);
    const saved = this.book.named(savedState(await this.#savedFile(), self));
    const others = (sentinels: readonly HostPort[]): HostPort[] => {
      const byHost = new Map(sentinels.map((one) => [one.host, one]));
      return [...byHost.values()].filter(({ host }) => host !== self.host);
    };
    const responses = await Promise.all(
      others([...group.sentinels, ...(saved?.peers ?? [])]).map((source) =>
        askSentinel(group, source, ASK_TIMEOUT_MS).then(
          (view) => [{ ...this.book.named(view), source }],
          () => [],
        ),
      ),
    );
    const newest = newestState([
      ...(saved === undefined ? [] : [{ ...saved, source: self }]),
      ...(claimed === undefined
        ? []
        : [{ primary: redis, epoch: claimed, peers: [], source: self }]),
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

  async #redisDirectives(): Promise<Directive[]> {
    const { placement, redis } = this;
    const hasDump = await hasCurrentDump(redis.folder);
    if (!hasDump) await removeDump(redis.folder);
    const bytes = await aofBytes(redis.folder);
    // A primary that restarts empty would empty its replicas. One that has crashed alone need not keep them waiting.
    const prefersFailover =
      !hasDump && (bytes === undefined || (redis.child.wasReady && bytes > QUICK_LOAD_BYTES));
    const primary = await this.#primaryToFollow(prefersFailover);
    // The append-only file has no position in the stream, so a full sync would replace whatever it holds.
    const loadsAof = !hasDump && !(await this.#canCopy(primary));
    this.editions.redis = this.book.edition;
    return redisDirectives(placement, primary, loadsAof, (host) => this.book.spelling(host));
  }

  /** @param prefersFailover if this machine has the primary, waits for a replica to be promoted */
  async #primaryToFollow(prefersFailover: boolean): Promise<HostPort> {
    const deadlineMs = performance.now() + PROMOTION_TIMEOUT_MS;
    for (;;) {
      const { primary, peers } = await this.currentState();
      const mustWait =
        prefersFailover && primary.host === this.placement.redis.host && peers.length > 0;
      if (!mustWait || performance.now() > deadlineMs) return primary;
      await sleep(POLL_MS);
    }
  }

  /** Whether that is another machine's Redis, and serves as the primary. */
  async #canCopy(primary: HostPort): Promise<boolean> {
    const { group, redis } = this.placement;
    if (primary.host === redis.host) return false;
    return withClient(serverEndpoint(group, primary), ASK_TIMEOUT_MS, readRedisFacts).then(
      ({ link, loadedFraction }) => link === undefined && loadedFraction === undefined,
      () => false,
    );
  }

  async #savedFile(): Promise<string> {
    return (await readFile(configFileOf(this.sentinel), "utf8").catch(ignoreMissing)) ?? "";
  }
}
