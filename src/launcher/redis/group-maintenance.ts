// The periodic work that a Sentinel group leaves to its operator: joining the newest group, removing machines that have
// left, reloading certificates, and requesting and damping failovers. A step waits while a process that it needs does
// not respond, which the monitor reports.
import type { SupervisorAdvice, SupervisorProblem } from "../../contract/fitness.js";
import { askSentinel } from "../../platform/redis/sentinel.js";
import { messageOf } from "../../tooling/exit.js";
import { ASK_TIMEOUT_MS } from "../children/probe.js";
import { AddressSwitch } from "./address-switch.js";
import { readCertificateFiles, validateCertificateFiles } from "./certificates.js";
import { DOWN_AFTER_MS } from "./group-config.js";
import { GroupMonitor } from "./group-monitor.js";
import { MaintenanceStep, type StepOptions } from "./maintenance-step.js";
import { claimedEpoch, dropClaim } from "./recovery-claim.js";
import { RedisMaintenance, type RedisMaintenanceOptions } from "./redis-maintenance.js";
import type { SentinelFacts } from "./server-facts.js";

/**
 * TILT mode guards against the timers of a stalled Sentinel, which a new process does not have. A Sentinel that keeps
 * stalling stays in it.
 */
const END_TILT_EVERY_MS = 60_000;
const REQUEST_FAILOVER_EVERY_MS = 5_000;
const FORGET_AFTER_MS = 10_000;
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
  /** The latest failover, or the latest time at which a snapshot was being loaded. */
  #unsettledAtMs = -Infinity;
  #downAfterMs = DOWN_AFTER_MS;

  /** A load starts over on the new primary, so it can take minutes to reach the same script again. */
  recordSnapshotLoad(nowMs: number): void {
    this.#unsettledAtMs = nowMs;
  }

  downAfterMs(epoch: number, nowMs: number): number {
    const quietMs = nowMs - this.#unsettledAtMs - this.#downAfterMs;
    if (epoch > (this.#epoch ?? epoch)) {
      this.#unsettledAtMs = nowMs;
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

export interface MaintenanceOptions extends RedisMaintenanceOptions {
  /** The hosts of the mesh's voters. Empty until this machine's node has reported them. */
  readonly voterHosts: () => readonly string[];
}

export class GroupMaintenance {
  readonly #options: MaintenanceOptions;
  readonly #monitor: GroupMonitor;
  readonly #addresses: AddressSwitch;
  readonly #redis: RedisMaintenance;
  readonly #steps: readonly MaintenanceStep[];
  readonly #damping = new FailoverDamping();
  #tiltEndedAtMs = -Infinity;
  #requestedAtMs = -Infinity;

  constructor(options: MaintenanceOptions) {
    const { member, logger } = options;
    this.#options = options;
    this.#monitor = new GroupMonitor(member, logger);
    this.#addresses = new AddressSwitch(member, this.#monitor, logger);
    this.#redis = new RedisMaintenance(options, this.#monitor);
    const steps: readonly StepOptions[] = [
      { part: "redis", goal: "reload the certificates", run: () => this.#reloadCertificates() },
      ...this.#redis.steps,
      { part: "sentinel", goal: "update the Sentinel", run: () => this.#updateSentinel() },
      { part: "sentinel", goal: "use IP addresses", run: () => this.#addresses.apply() },
      { part: "sentinel", goal: "join the other Sentinels", run: () => this.#rejoin() },
    ];
    this.#steps = steps.map((step) => new MaintenanceStep(step, logger));
  }

  /** Runs until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    await Promise.all([this.#monitor, ...this.#steps].map((one) => one.run(signal)));
  }

  /** What is wrong with Redis, Sentinel and their host. It only reads the latest results, so it never waits. */
  problems(): SupervisorProblem[] {
    return [
      ...this.#monitor.problems(this.#options.voterHosts(), this.#redis.syncFailure),
      ...this.#addresses.problems(),
      ...this.#steps.flatMap((step) => step.problems()),
    ];
  }

  /** Sentinel keeps a primary whose machine loses many packets, because some pings still get through. */
  follow({ machines, lossyHosts, isLoadingSnapshot }: SupervisorAdvice): void {
    const { member, logger } = this.#options;
    member.book.update(machines);
    if (isLoadingSnapshot) this.#damping.recordSnapshotLoad(performance.now());
    const view = this.#monitor.sentinel.value;
    if (view === undefined || view.isFailingOver || !lossyHosts.includes(view.primary.host)) return;
    const { epoch, primary } = view;
    // The view is up to a second old, so it may still show the primary that a request has replaced.
    if (performance.now() - this.#requestedAtMs < REQUEST_FAILOVER_EVERY_MS) return;
    this.#requestedAtMs = performance.now();
    logger.warn({ epoch }, `requesting a failover, because ${primary.host} loses many packets`);
    member.sentinel
      .call((sentinel) => sentinel.call("SENTINEL", "FAILOVER", member.placement.group.name))
      .catch((error: unknown) =>
        logger.warn(`Sentinel rejected the failover: ${messageOf(error)}`),
      );
  }

  async #updateSentinel(): Promise<void> {
    const { member, logger } = this.#options;
    const view = this.#monitor.sentinel.value;
    if (view === undefined) return;
    if (view.isTilted && performance.now() - this.#tiltEndedAtMs > END_TILT_EVERY_MS) {
      this.#tiltEndedAtMs = performance.now();
      logger.info("restarting Sentinel, which would take no action for 30 s after its stall");
      await member.restartSentinel();
      return;
    }
    const downAfterMs = this.#damping.downAfterMs(view.epoch, performance.now());
    if (downAfterMs !== view.downAfterMs) {
      const { name } = member.placement.group;
      await member.sentinel.call((sentinel) =>
        sentinel.call("SENTINEL", "SET", name, "down-after-milliseconds", downAfterMs),
      );
      logger.info(`Sentinel now waits ${downAfterMs / 1_000} s for a silent primary`);
    }
    if (!view.isFailingOver) await this.#forgetDeparted(view);
  }

  /**
   * Sentinels meet through their primary, so those with different primaries would never find each other. Those that
   * have met follow a later failover, but never settle on one of two primaries of the same epoch. That tie arises if
   * the others miss a requested failover, which needs no votes, and then elect a different primary.
   */
  async #rejoin(): Promise<void> {
    const { member, logger } = this.#options;
    const view = this.#monitor.sentinel.value;
    if (view === undefined || view.isFailingOver) return;
    const claimed = await claimedEpoch(member.dataDir);
    const hasClaim = claimed !== undefined && claimed > view.epoch;
    if (claimed !== undefined && !hasClaim) await dropClaim(member.dataDir);
    const isApart = hasClaim || view.peers.length === 0 || (await this.#hasNewerStranger(view));
    // The majority turns the other primary of a tie into a replica, which then counts as down.
    if (!isApart && !view.isPrimaryDown) return;
    const { primary, epoch } = await member.currentState();
    if (!hasClaim && primary.host === view.primary.host) return;
    if (!isApart && epoch !== view.epoch) return;
    logger.info(`joining the Sentinel group whose primary is on ${primary.host}`);
    await member.restartSentinel();
    // The Sentinels would take up to 30 s to do this, during which the mesh could use two primaries.
    const target =
      primary.host === member.placement.redis.host
        ? ["NO", "ONE"]
        : [member.book.spelling(primary.host), primary.port];
    await member.redis.call((client) => client.call("REPLICAOF", ...target));
  }

  /** Whether a configured Sentinel that this one has not met knows a later failover, as after a recovery. */
  async #hasNewerStranger({ peers, epoch }: SentinelFacts): Promise<boolean> {
    const { group, sentinel } = this.#options.member.placement;
    const known = [sentinel, ...peers].map(({ host }) => host);
    const strangers = group.sentinels.filter(({ host }) => !known.includes(host));
    // The list may name machines that have left. The report names those that should respond.
    const views = await Promise.allSettled(
      strangers.map((one) => askSentinel(group, one, ASK_TIMEOUT_MS)),
    );
    return views.some((view) => view.status === "fulfilled" && view.value.epoch > epoch);
  }

  /**
   * Sentinel counts every peer that it has ever seen toward its majority. A machine that is down and no longer a
   * Raft voter is therefore removed. If it returns, it announces itself again.
   */
  async #forgetDeparted({ primary, peers, replicas }: SentinelFacts): Promise<void> {
    const { member, voterHosts, logger } = this.#options;
    const voters = voterHosts();
    if (voters.length === 0) return;
    const hosts = [member.placement.redis.host, ...peers.map(({ host }) => host)];
    const departed = [...peers, ...replicas.filter(({ host }) => !hosts.includes(host))]
      .filter(({ host, downForMs }) => downForMs > FORGET_AFTER_MS && !voters.includes(host))
      .map(({ host }) => host);
    if (departed.length === 0 || departed.includes(primary.host)) return;
    logger.info(`removing ${departed.join(", ")} from this machine's Sentinel`);
    await member.restartSentinel(departed);
  }

  async #reloadCertificates(): Promise<void> {
    const { member, logger } = this.#options;
    const { redis, sentinel, placement } = member;
    const { tls } = placement.group;
    if (tls === undefined) return;
    const files = await readCertificateFiles(tls);
    if ([redis, sentinel].every((server) => server.certificateDigest === files.digest)) return;
    validateCertificateFiles(files);
    const facts = this.#monitor.redis.value;
    const isConfigurable = facts !== undefined && facts.loadedFraction === undefined;
    if (isConfigurable && redis.certificateDigest !== files.digest) {
      // This reloads all three files.
      await redis.call((client) => client.config("SET", "tls-cert-file", tls.certificate ?? ""));
      redis.certificateDigest = files.digest;
      logger.info("reloaded the certificates of Redis");
    }
    if (sentinel.child.pid !== undefined && sentinel.certificateDigest !== files.digest) {
      logger.info("restarting Sentinel with the new certificates");
      await member.restartSentinel();
    }
  }
}
