// While this node leads, probes silent nodes, directly and through peers. A node that is reached is instructed
// to release its tasks before its lease expires.
//
// A probe never declares a node lost. Its tasks are released only once it confirms that it has abandoned them,
// or once its lease has certainly expired.
import type { ProbeRequest, ProbeResponse } from "../../gen/mesh/v1/liveness_service.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import type {
  AttachedWorker,
  Reachability,
  WorkerDirectory,
} from "../../queue/leader/scheduler/worker-directory.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { repeat, type StopRepeating } from "../../platform/timers/repeat.js";

/** Fractions of the lease without a keepalive after which a node is probed, and its lease revoked. */
const SUSPECT_AFTER_LEASES = 0.7;
const REVOKE_AFTER_LEASES = 0.85;
/** Probe timeouts as fractions of the lease, for direct and relayed probes. */
const DIRECT_TIMEOUT_LEASES = 0.15;
const RELAYED_TIMEOUT_LEASES = 0.4;
const CHECK_INTERVAL_MS = 50;
/** Number of peers that probe a node that the leader cannot reach. */
const RELAY_COUNT = 3;
/** Maximum number of nodes probed concurrently. */
const MAX_CONCURRENT_PROBES = 16;
/** Probe interval for a node that is considered lost. */
const LOST_PROBE_INTERVAL_MS = 1_000;

/** The part of the leader that probing needs. */
export interface ProbingLeader {
  readonly workers: Pick<WorkerDirectory, "all" | "get" | "setReachability" | "isLost">;
  readonly attempts: Pick<QueueLeader["attempts"], "report" | "handleRevocation">;
}

export interface WorkerProbesOptions {
  readonly nodeId: string;
  readonly meshId: string;
  /** The short lease, to which the fractions above refer. */
  readonly leaseMs: number;
  /** A node's lease is not revoked until this long lease has nearly expired. Default: the short one. */
  readonly longLeaseMs?: number;
  /** Further silence to tolerate while the nodes are short of CPU time. Default: none. */
  readonly slackMs?: () => number;
  /** Undefined while this node does not lead, or its leadership is unconfirmed. */
  readonly leader: () => ProbingLeader | undefined;
  readonly term: () => number;
  /** Last entry of this node's log, committed or not. */
  readonly lastIndex: () => number;
  /** Never rejects. */
  readonly probe: (
    address: string,
    request: ProbeRequest,
    timeoutMs: number,
  ) => Promise<ProbeResponse>;
  /** The leader's monotonic clock. */
  readonly monotonicMs: () => number;
  /** In [0, 1). */
  readonly random: () => number;
  readonly logger: Logger;
}

export class WorkerProbes {
  readonly #options: WorkerProbesOptions;
  readonly #stopChecking: StopRepeating;
  /** Nodes with a probe in flight. */
  readonly #probing = new Set<string>();
  readonly #notBeforeMs = new Map<string, number>();
  /** Nodes whose last probe reached them before their handlers had been aborted. */
  readonly #unconfirmed = new WeakSet<AttachedWorker>();

  constructor(options: WorkerProbesOptions) {
    this.#options = options;
    this.#stopChecking = repeat(() => this.check(), CHECK_INTERVAL_MS);
  }

  /** Stops probing. Responses in flight are still handled. */
  stop(): void {
    this.#stopChecking();
  }

  /** Probes every node that has been silent for too long. */
  check(): void {
    const leader = this.#options.leader();
    if (leader === undefined) {
      this.#notBeforeMs.clear();
      return;
    }
    for (const worker of leader.workers.all()) {
      if (this.#probing.size >= MAX_CONCURRENT_PROBES) return;
      if (!this.#isDue(worker)) continue;
      this.#probing.add(worker.id);
      void this.#probeWorker(leader, worker).finally(() => {
        this.#probing.delete(worker.id);
        const { leaseMs, monotonicMs } = this.#options;
        const isLost = leader.workers.isLost(worker.id, monotonicMs());
        const pauseMs = this.#unconfirmed.has(worker) ? 0 : DIRECT_TIMEOUT_LEASES * leaseMs;
        const waitMs = isLost ? LOST_PROBE_INTERVAL_MS : pauseMs;
        this.#notBeforeMs.set(worker.id, monotonicMs() + waitMs);
      });
    }
  }

  /** An external worker has no port to probe. Its lease expires, or it attaches through another node. */
  #canProbe({ id }: AttachedWorker): boolean {
    return id !== this.#options.nodeId && !isExternalWorker(id);
  }

  #isDue(worker: AttachedWorker): boolean {
    if (!this.#canProbe(worker) || this.#probing.has(worker.id)) return false;
    if (this.#silenceInLeases(worker) < this.#suspectAfterLeases()) {
      this.#notBeforeMs.delete(worker.id);
      return false;
    }
    return this.#options.monotonicMs() >= (this.#notBeforeMs.get(worker.id) ?? 0);
  }

  /** The slack never extends into the last short lease, in which the node must be reached. */
  #suspectAfterLeases(): number {
    const { slackMs, leaseMs, longLeaseMs = leaseMs } = this.#options;
    return SUSPECT_AFTER_LEASES + Math.min(slackMs?.() ?? 0, longLeaseMs - leaseMs) / leaseMs;
  }

  #silenceInLeases({ idleUntilMs, lastGrantMs }: AttachedWorker): number {
    return this.#leasesSince(idleUntilMs ?? lastGrantMs);
  }

  #leasesSince(atMs: number): number {
    return (this.#options.monotonicMs() - atMs) / this.#options.leaseMs;
  }

  async #probeWorker(leader: ProbingLeader, worker: AttachedWorker): Promise<void> {
    const { leaseMs, probe } = this.#options;
    const { lastGrantMs } = worker;
    const isRepeat = this.#unconfirmed.delete(worker);
    // The rest of the lease is too short to wait for another direct probe to time out.
    if (!isRepeat || worker.reachability === "direct") {
      const direct = this.#buildRequest(worker, true);
      const timeoutMs = DIRECT_TIMEOUT_LEASES * leaseMs;
      const reply = await probe(worker.hello.address, direct, timeoutMs);
      if (worker.lastGrantMs !== lastGrantMs) return;
      if (reply.reached) {
        this.#handleResponse(leader, worker, direct, reply, "direct");
        return;
      }
    }
    const relayed = this.#buildRequest(worker, false);
    const responses = this.#chooseRelays(leader, worker).map(({ hello }) =>
      probe(hello.address, relayed, RELAYED_TIMEOUT_LEASES * leaseMs),
    );
    const reached = await firstReached(responses);
    // Tasks that it has released stay released, even if it has sent a keepalive meanwhile.
    if (reached !== undefined)
      this.#handleResponse(leader, worker, relayed, reached, "through-peers");
    else if (worker.lastGrantMs === lastGrantMs) leader.workers.setReachability(worker.id, "none");
  }

  /** The lease is not revoked while the node may still renew it. */
  #buildRequest(worker: AttachedWorker, direct: boolean): ProbeRequest {
    const { meshId, term, lastIndex, leaseMs, longLeaseMs = leaseMs } = this.#options;
    const beforeLastShortLease = longLeaseMs / leaseMs - 1;
    const mayRenew =
      this.#leasesSince(worker.lastGrantMs) <
      beforeLastShortLease + (direct ? REVOKE_AFTER_LEASES : 0);
    const revocation = mayRenew ? undefined : { term: term(), index: lastIndex() };
    const { startedAtMs } = worker.hello;
    return { meshId, nodeId: worker.id, direct, revocation, startedAtMs };
  }

  #chooseRelays(leader: ProbingLeader, silent: AttachedWorker): AttachedWorker[] {
    const responsive = [...leader.workers.all()].filter(
      (one) =>
        this.#canProbe(one) &&
        one.id !== silent.id &&
        this.#silenceInLeases(one) < SUSPECT_AFTER_LEASES,
    );
    const chosen: AttachedWorker[] = [];
    while (chosen.length < RELAY_COUNT && responsive.length > 0) {
      chosen.push(...responsive.splice(Math.floor(this.#options.random() * responsive.length), 1));
    }
    return chosen;
  }

  #handleResponse(
    leader: ProbingLeader,
    worker: AttachedWorker,
    { revocation }: ProbeRequest,
    { revoked, startedAtMs, reports }: ProbeResponse,
    reachability: Reachability,
  ): void {
    leader.workers.setReachability(worker.id, reachability);
    // A response from another process with the same name proves nothing about the previous process.
    if (revocation === undefined || startedAtMs !== worker.hello.startedAtMs) return;
    if (!revoked) {
      this.#unconfirmed.add(worker);
      leader.attempts.report(worker.id, reports);
      return;
    }
    const tasks = leader.attempts.handleRevocation(worker.id, revocation.index, reports);
    if (tasks === 0) return;
    const fields = { worker: worker.id, tasks, reachability };
    this.#options.logger.warn(fields, "unreachable worker released its tasks on request");
  }
}

/** The first response that reached the node, or undefined if no peer reaches it. */
function firstReached(
  responses: readonly Promise<ProbeResponse>[],
): Promise<ProbeResponse | undefined> {
  return Promise.any(
    responses.map(async (reply) => {
      const candidate = await reply;
      if (!candidate.reached) throw new Error("not reached");
      return candidate;
    }),
  ).catch(() => undefined);
}
