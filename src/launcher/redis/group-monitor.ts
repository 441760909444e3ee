// Keeps the facts about this machine's Redis and Sentinel up to date, for the machine report and the maintenance.
// Each fact has its own probe, so a process that hangs hides nothing about the others.
import type { SupervisorProblem } from "../../contract/fitness.js";
import type { HostPort } from "../../contract/input/host-port.js";
import { addressText, OnDemandClient, serverEndpoint } from "../../platform/redis/sentinel.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { ProgressEstimate } from "../../platform/timers/progress-estimate.js";
import { reachableHost } from "../../tooling/local-addresses.js";
import { messageOf } from "../../tooling/exit.js";
import { ASK_TIMEOUT_MS, Probe } from "../children/probe.js";
import {
  type CertificateFiles,
  checkServedCertificate,
  readCertificateFiles,
  validateCertificateFiles,
} from "./certificates.js";
import type { GroupMember } from "./group-member.js";
import { groupProblems } from "./group-problems.js";
import { hostAdvice, readHostSettings } from "./host-settings.js";
import type { LocalServer } from "./local-server.js";
import { ReplicaLag } from "./replica-lag.js";
import {
  readRedisFacts,
  readSentinelFacts,
  type RedisFacts,
  type SentinelFacts,
} from "./server-facts.js";

/** A TLS handshake costs far more than a command. */
const PORT_EVERY_MS = 3_000;
const HOST_EVERY_MS = 10_000;

export class GroupMonitor {
  readonly redis: Probe<RedisFacts>;
  readonly sentinel: Probe<SentinelFacts>;
  /** The server that this machine's Redis follows, if it is a replica. */
  readonly primary: Probe<RedisFacts | undefined>;
  readonly #ports: Readonly<Record<"redis" | "sentinel", Probe<string | undefined>>>;
  readonly #host: Probe<readonly string[]>;
  readonly #member: GroupMember;
  readonly #logger: Logger;
  readonly #clients: Readonly<Record<"redis" | "sentinel", OnDemandClient>>;
  #primaryClient: { readonly address: string; readonly client: OnDemandClient } | undefined;
  readonly #lag = new ReplicaLag();
  /** When the latest facts about this machine's Redis were requested. */
  #redisReadAtMs = 0;
  #loading = new ProgressEstimate();
  #loadTimeLeftMs: number | undefined;
  readonly #loggedAdvice = new Set<string>();

  constructor(member: GroupMember, logger: Logger) {
    const { redis, sentinel, placement } = member;
    this.#member = member;
    this.#logger = logger;
    this.#clients = {
      redis: new OnDemandClient(redis.endpoint, ASK_TIMEOUT_MS),
      sentinel: new OnDemandClient(sentinel.endpoint, ASK_TIMEOUT_MS),
    };
    this.redis = new Probe({ check: () => this.#checkRedis(), subject: () => redis.child.pid });
    this.sentinel = new Probe({
      check: async () =>
        member.book.named(
          await this.#clients.sentinel.run((one) => readSentinelFacts(one, placement.group.name)),
        ),
      subject: () => sentinel.child.pid,
    });
    this.primary = new Probe({
      check: () => this.#checkPrimary(),
      subject: () => this.redis.value?.link?.primary.host,
    });
    this.#ports = {
      redis: this.#portProbe(redis, placement.redis.port),
      sentinel: this.#portProbe(sentinel, placement.sentinel.port),
    };
    this.#host = new Probe({
      check: () => this.#checkHost(),
      subject: () => this.redis.value !== undefined,
      everyMs: HOST_EVERY_MS,
    });
  }

  /** Runs until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    const { redis, sentinel } = this.#ports;
    const probes = [this.redis, this.sentinel, this.primary, redis, sentinel, this.#host];
    await Promise.all(probes.map((probe) => probe.run(signal)));
    for (const client of Object.values(this.#clients)) client.disconnect();
    this.#primaryClient?.client.disconnect();
  }

  /**
   * @param voterHosts the hosts of the mesh's voters
   * @param syncFailure why full syncs keep failing, if they do
   */
  problems(voterHosts: readonly string[], syncFailure: string | undefined): SupervisorProblem[] {
    const { redis, sentinel, placement } = this.#member;
    const { host } = placement.redis;
    const statusOf = <T>({ name, child }: LocalServer, probe: Probe<T>) => ({
      ...{ isRunning: child.pid !== undefined, exitCause: child.exitCause },
      ...{ checked: probe.latest, port: this.#ports[name].latest },
    });
    const problems = groupProblems({
      ...{ host, syncFailure, lagMs: this.#lag.lagMs, loadTimeLeftMs: this.#loadTimeLeftMs },
      redis: statusOf(redis, this.redis),
      sentinel: statusOf(sentinel, this.sentinel),
      primary: this.primary.latest,
      // The list of Sentinels can name machines that have left, and a voter can run without a Sentinel.
      expectedPeers: placement.group.sentinels
        .map((one) => one.host)
        .filter((peer) => peer !== host && voterHosts.includes(peer)),
    });
    const advice = this.#host.value ?? [];
    return [...problems, ...advice.map((message) => ({ part: "host" as const, message }))];
  }

  async #checkRedis(): Promise<RedisFacts> {
    const startedAtMs = performance.now();
    const facts = this.#member.book.named(await this.#clients.redis.run(readRedisFacts));
    this.#redisReadAtMs = startedAtMs;
    if (facts.loadedFraction === undefined) this.#loading = new ProgressEstimate();
    else this.#loadTimeLeftMs = this.#loading.update(facts.loadedFraction, performance.now());
    return facts;
  }

  async #checkPrimary(): Promise<RedisFacts | undefined> {
    const address = this.redis.value?.link?.primary;
    if (address === undefined) return undefined;
    const primary = await this.#clientOf(address).run(readRedisFacts);
    const replica = this.redis.value;
    // Until the link is up, the replica's offset may belong to another stream.
    const offset = replica?.link?.state === "up" ? replica.offset : Infinity;
    this.#lag.update(primary, { offset, atMs: this.#redisReadAtMs }, performance.now());
    return primary;
  }

  #clientOf(primary: HostPort): OnDemandClient {
    const address = addressText(primary);
    if (this.#primaryClient?.address !== address) {
      this.#primaryClient?.client.disconnect();
      const endpoint = serverEndpoint(this.#member.placement.group, primary);
      this.#primaryClient = { address, client: new OnDemandClient(endpoint, ASK_TIMEOUT_MS) };
    }
    return this.#primaryClient.client;
  }

  #portProbe(server: LocalServer, port: number): Probe<string | undefined> {
    const { group, listenHost } = this.#member.placement;
    const check = async (): Promise<string | undefined> => {
      if (group.tls === undefined) return undefined;
      let files: CertificateFiles;
      try {
        files = await readCertificateFiles(group.tls);
        validateCertificateFiles(files);
      } catch (error) {
        return `has unusable certificate files (${messageOf(error)}); copy them again`;
      }
      const problem = await checkServedCertificate(
        { host: reachableHost(listenHost), port },
        files,
      );
      // A handshake does not show which CAs the server trusts.
      const isCurrent = files.digest === server.certificateDigest;
      return problem ?? (isCurrent ? undefined : "has not loaded the current CA certificates");
    };
    const subject = (): string => `${server.child.pid} ${server.certificateDigest}`;
    return new Probe({ check, subject, everyMs: PORT_EVERY_MS });
  }

  async #checkHost(): Promise<readonly string[]> {
    const { pid } = this.#member.redis.child;
    const maxClients = this.redis.value?.maxClients;
    if (pid === undefined || maxClients === undefined) return [];
    const advice = hostAdvice(await readHostSettings(pid), maxClients);
    for (const line of advice.filter((one) => !this.#loggedAdvice.has(one))) {
      this.#loggedAdvice.add(line);
      this.#logger.warn(`this machine: ${line}`);
    }
    return advice;
  }
}
