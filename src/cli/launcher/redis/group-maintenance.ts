// The periodic work that Redis and Sentinel leave to their operator: removing machines that have left, reloading
// certificates, rewriting a replica's files and damping repeated failovers.
import { rmSync, statSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Redis } from "ioredis";
import {
  type GroupView,
  OnDemandClient,
  readView,
  sentinelEndpoint,
} from "../../../platform/redis/sentinel.js";
import type { Logger } from "../../../platform/telemetry/logger.js";
import { messageOf } from "../../exit.js";
import { DOWN_AFTER_MS } from "./group-config.js";
import { ASK_TIMEOUT_MS, type GroupMember } from "./group-member.js";

const CHECK_EVERY_MS = 1_000;
const FORGET_AFTER_MS = 10_000;
/** The leader finishes erasing at least this share of `retention.eraseWithinMs` before the deadline. */
const REWRITE_SHARE = 1 / 8;
/** A failover counts as repeated if it follows the previous one within this time, plus its detection. */
const REPEATED_WITHIN_MS = 6_000;
const DAMPING_FACTOR = 4;
const MAX_DOWN_AFTER_MS = 60_000;
const DAMPING_ENDS_AFTER_MS = 60_000;

/**
 * Chooses Sentinel's `down-after-milliseconds`. A script that blocks the primary for longer causes a failover, and
 * the leader then sends the same script to the new primary. Raising the limit ends that loop.
 */
export class FailoverDamping {
  #epoch: number | undefined;
  #failoverAtMs = -Infinity;
  #downAfterMs = DOWN_AFTER_MS;

  downAfterMs(epoch: number, nowMs: number): number {
    const quietMs = nowMs - this.#failoverAtMs - this.#downAfterMs;
    if (epoch > (this.#epoch ?? epoch)) {
      this.#failoverAtMs = nowMs;
      if (quietMs < REPEATED_WITHIN_MS) {
        this.#downAfterMs = Math.min(MAX_DOWN_AFTER_MS, this.#downAfterMs * DAMPING_FACTOR);
      }
    } else if (quietMs > DAMPING_ENDS_AFTER_MS) {
      this.#downAfterMs = DOWN_AFTER_MS;
    }
    this.#epoch = epoch;
    return this.#downAfterMs;
  }
}

export interface MaintenanceOptions {
  readonly member: GroupMember;
  /** The hosts of the mesh's voters. Empty until this machine's node has reported them. */
  readonly voterHosts: () => readonly string[];
  readonly eraseWithinMs: number;
  readonly logger: Logger;
}

export class GroupMaintenance {
  readonly #options: MaintenanceOptions;
  readonly #damping = new FailoverDamping();
  #certificateStamp: string;
  #rewrittenAtMs = -Infinity;

  constructor(options: MaintenanceOptions) {
    this.#options = options;
    this.#certificateStamp = this.#readCertificateStamp();
  }

  /** Runs until the signal aborts. A step that fails is repeated in the next round. */
  async run(signal: AbortSignal): Promise<void> {
    const { member, logger } = this.#options;
    const { group, sentinel: address } = member.placement;
    const sentinel = new OnDemandClient(sentinelEndpoint(group, address), ASK_TIMEOUT_MS);
    const log = (error: unknown): void => logger.debug(`Redis maintenance: ${messageOf(error)}`);
    while (await sleep(CHECK_EVERY_MS, true, { signal }).catch(() => false)) {
      await this.#reloadCertificates().catch(log);
      await sentinel.run((client) => this.#checkGroup(client)).catch(log);
    }
    sentinel.disconnect();
  }

  async #checkGroup(sentinel: Redis): Promise<void> {
    const { member, logger } = this.#options;
    const { group, redis } = member.placement;
    const view = await readView(sentinel, group.name);
    const downAfterMs = this.#damping.downAfterMs(view.epoch, performance.now());
    if (downAfterMs !== view.downAfterMs) {
      await sentinel.call("SENTINEL", "SET", group.name, "down-after-milliseconds", downAfterMs);
      logger.info(`Sentinel now waits ${downAfterMs / 1_000} s for a silent primary`);
    }
    if (view.isFailingOver) return;
    await (view.peers.length === 0 ? this.#rejoin(view) : this.#forgetDeparted(view));
    await this.#eraseOldFiles(view.primary.host !== redis.host);
  }

  /** Sentinels meet through their primary. One that started alone with another primary would never be found. */
  async #rejoin(view: GroupView): Promise<void> {
    const { member, logger } = this.#options;
    const { primary } = await member.currentState();
    if (primary.host === view.primary.host) return;
    logger.info(`joining the other Sentinels, whose primary is on ${primary.host}`);
    await member.restartSentinel();
  }

  /**
   * Sentinel counts every peer that it has ever seen toward its majority. A machine that is down and no longer a
   * Raft voter is therefore removed. If it returns, it announces itself again.
   */
  async #forgetDeparted({ primary, peers }: GroupView): Promise<void> {
    const { member, voterHosts, logger } = this.#options;
    const voters = voterHosts();
    if (voters.length === 0) return;
    const departed = peers
      .filter(({ host, downForMs }) => downForMs > FORGET_AFTER_MS && !voters.includes(host))
      .map(({ host }) => host);
    if (departed.length === 0 || departed.includes(primary.host)) return;
    logger.info(`removing ${departed.join(", ")} from this machine's Sentinel`);
    await member.restartSentinel(departed);
  }

  /** The leader erases deleted tasks only from the primary's append-only file. */
  async #eraseOldFiles(isReplica: boolean): Promise<void> {
    const { member, eraseWithinMs } = this.#options;
    if (performance.now() - this.#rewrittenAtMs < REWRITE_SHARE * eraseWithinMs) return;
    // A full copy from the primary leaves this file behind. A restart reads only the append-only file.
    rmSync(path.join(member.redisFolder, "dump.rdb"), { force: true });
    if (isReplica) await member.withRedis((redis) => redis.bgrewriteaof());
    this.#rewrittenAtMs = performance.now();
  }

  async #reloadCertificates(): Promise<void> {
    const { member, logger } = this.#options;
    const certificate = member.placement.group.tls?.certificate;
    const stamp = this.#readCertificateStamp();
    if (certificate === undefined || stamp === this.#certificateStamp) return;
    // This reloads all three files. It fails and changes nothing if they are invalid, as during a copy.
    await member.withRedis((redis) => redis.config("SET", "tls-cert-file", certificate));
    this.#certificateStamp = stamp;
    logger.info("reloaded the certificates of Redis and Sentinel");
    await member.restartSentinel();
  }

  #readCertificateStamp(): string {
    const { ca, certificate, key } = this.#options.member.placement.group.tls ?? {};
    const stats = [ca, certificate, key].map((file) =>
      statSync(file ?? "", { throwIfNoEntry: false }),
    );
    return stats.map((stat) => stat?.ctimeMs).join();
  }
}
