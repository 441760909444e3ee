// Gives the running Redis and Sentinel the addresses of the address book, without interrupting replication.
import type { SupervisorProblem } from "../../contract/fitness.js";
import type { BasicLogger } from "../../platform/telemetry/logger.js";
import type { GroupMember } from "./group-member.js";
import type { GroupMonitor } from "./group-monitor.js";

/** The other machines switch their replicas meanwhile. Sentinel would learn the old spellings from those again. */
const SETTLE_MS = 2_500;
/** A machine that has not switched keeps spreading its name, and each restart briefly takes a Sentinel away. */
const MAX_SETTLE_MS = 600_000;

export class AddressSwitch {
  readonly #member: GroupMember;
  readonly #monitor: Pick<GroupMonitor, "redis" | "sentinel">;
  readonly #logger: BasicLogger;
  #outdatedSinceMs: number | undefined;
  #settleMs = SETTLE_MS;
  #restartedAtMs = -Infinity;

  constructor(
    member: GroupMember,
    monitor: Pick<GroupMonitor, "redis" | "sentinel">,
    logger: BasicLogger,
  ) {
    this.#member = member;
    this.#monitor = monitor;
    this.#logger = logger;
  }

  /** The machine is not ready while a restart of its Sentinel is due. */
  problems(): SupervisorProblem[] {
    const { book, editions, sentinel } = this.#member;
    return editions.sentinel === book.edition || sentinel.child.pid === undefined
      ? []
      : [{ part: "sentinel", message: "its Sentinel is switching to the machines' addresses" }];
  }

  async apply(): Promise<void> {
    await this.#switchRedis();
    await this.#switchSentinel();
  }

  async #switchRedis(): Promise<void> {
    const { book, editions, redis, placement } = this.#member;
    const facts = this.#monitor.redis.value;
    if (facts === undefined || facts.loadedFraction !== undefined) return;
    const { link } = facts;
    const { edition } = book;
    const isLinkOutdated = link !== undefined && book.spelling(link.spelling) !== link.spelling;
    if (editions.redis === edition && !isLinkOutdated) return;
    // A new connection would start the copy again, or undo the failover.
    if (link?.state === "copying" || this.#monitor.sentinel.value?.isFailingOver === true) return;
    await redis.call(async (client) => {
      await client.config("SET", "replica-announce-ip", book.spelling(placement.redis.host));
      // The facts can be a second old, and Sentinel may have promoted this replica since.
      const [role, host, port] = (await client.call("ROLE")) as [string, string, number];
      if (role !== "slave") return;
      // A replica announces itself only when it connects.
      if (book.spelling(host) === host) await client.call("CLIENT", "KILL", "TYPE", "master");
      else await client.call("REPLICAOF", book.spelling(host), port);
    });
    editions.redis = edition;
  }

  /** It needs no response from Sentinel, which may be waiting for DNS. */
  async #switchSentinel(): Promise<void> {
    const { book, editions, sentinel } = this.#member;
    const facts = this.#monitor.sentinel.value;
    const nowMs = performance.now();
    const isNewEdition = editions.sentinel !== book.edition;
    if (isNewEdition || nowMs - this.#restartedAtMs > 2 * MAX_SETTLE_MS) this.#settleMs = SETTLE_MS;
    const isOutdated =
      isNewEdition ||
      facts?.isOwnPeer === true ||
      facts?.spellings.some((host) => book.spelling(host) !== host) === true;
    this.#outdatedSinceMs = isOutdated ? (this.#outdatedSinceMs ?? nowMs) : undefined;
    if (nowMs - (this.#outdatedSinceMs ?? nowMs) < this.#settleMs) return;
    if (sentinel.child.pid === undefined || facts?.isFailingOver === true) return;
    this.#outdatedSinceMs = undefined;
    this.#restartedAtMs = nowMs;
    this.#settleMs = Math.min(MAX_SETTLE_MS, 2 * this.#settleMs);
    this.#logger.info("restarting Sentinel with the machines' current addresses");
    await this.#member.restartSentinel();
  }
}
