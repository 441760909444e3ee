// The leader's side of the worker streams. It passes sessions to the current term's leader, and responds to
// each keepalive with a lease.
import { checkTakeover } from "../api/workers/external-worker-service.js";
import type { WorkerSession, WorkerSessions } from "../api/workers/worker-attach-service.js";
import type {
  LeaseGrant,
  TaskLog,
  TaskProgress,
  TaskReport,
  WorkerHello,
  WorkerKeepalive,
} from "../../gen/mesh/v1/worker_service.js";
import { QueueError } from "../../contract/errors.js";
import type { QueueLeader } from "../../queue/leader/leader.js";

export interface LeaderSessionsOptions {
  readonly term: () => number;
  /** Last entry of this node's log. */
  readonly lastIndex: () => number;
  /** Resolves once a quorum confirms that this node still leads, and rejects otherwise. */
  readonly confirmLeadership: () => Promise<unknown>;
  /** Called when a worker attaches or updates its hello. */
  readonly onHello?: () => void;
  /** Calls `markUnconfirmed()` immediately if the event loop has just stalled. */
  readonly checkForStall?: () => void;
}

/** A keepalive and the lease that it was granted. */
interface Grant {
  readonly keepalive: WorkerKeepalive;
  readonly lease: Omit<LeaseGrant, "sequence" | "recallIndex" | "permit">;
  readonly permitMs: number | undefined;
}

export class LeaderSessions implements WorkerSessions {
  readonly #options: LeaderSessionsOptions;
  /** The newest session of each worker. Bounded by the nodes and the workers that they relay. */
  readonly #sessions = new Map<string, WorkerSession>();
  /** The latest grant of each session in this term. */
  #grants = new WeakMap<WorkerSession, Grant>();
  #leader: QueueLeader | undefined;
  /** Keepalives that are deferred while leadership is unconfirmed. Undefined while it is confirmed. */
  #deferredKeepalives: Map<WorkerSession, WorkerKeepalive> | undefined;
  #unconfirmedEpoch = 0;
  /** The epoch for which a quorum check is in flight. Each stall starts a new epoch. */
  #confirmingEpoch: number | undefined;

  constructor(options: LeaderSessionsOptions) {
    this.#options = options;
  }

  /** Call with the leader when a term as leader begins, and with undefined when it ends. */
  serve(leader: QueueLeader | undefined): void {
    this.#leader = leader;
    this.#deferredKeepalives = undefined;
    this.#confirmingEpoch = undefined;
    this.#grants = new WeakMap();
    if (leader === undefined) return;
    // A recall begins while an entry is being applied, and this node's own worker would respond synchronously.
    leader.recall.onBegin((workerId) => queueMicrotask(() => this.#announceRecall(workerId)));
    for (const { hello } of this.#sessions.values()) leader.attach(hello);
    this.#options.onHello?.();
  }

  /**
   * Registers a worker's new stream and closes its previous one. The session is kept even while this node does
   * not lead.
   * @throws QueueError "superseded" for an outdated stream of an external worker, whose relay has not noticed
   *   that it moved; "forbidden" if the caller may not take over the session
   */
  attached(session: WorkerSession): void {
    const previous = this.#sessions.get(session.nodeId);
    if (previous !== undefined && previous.hello.attachment > session.hello.attachment) {
      const message = "the worker reconnected on a newer stream";
      throw new QueueError("superseded", message);
    }
    if (previous !== undefined) checkTakeover(session.hello, previous.hello.queues);
    previous?.close("the node reconnected");
    this.#sessions.set(session.nodeId, session);
    this.#leader?.attach(session.hello);
    this.#options.onHello?.();
  }

  /** Handles an updated hello on an established stream. */
  hello(session: WorkerSession, hello: WorkerHello): void {
    if (!this.#isCurrent(session)) return;
    this.#leader?.attach(hello);
    this.#options.onHello?.();
  }

  /** Grants a lease. After a stall, the grant waits until a quorum confirms that this node still leads. */
  keepalive(session: WorkerSession, keepalive: WorkerKeepalive): void {
    this.#options.checkForStall?.();
    const leader = this.#leader;
    if (leader === undefined || !this.#isCurrent(session)) return;
    const { nodeId } = session;
    const { recalledIndex = 0, permit } = keepalive;
    leader.recall.handleConfirmation(nodeId, recalledIndex);
    leader.holds.handleConfirmation(nodeId, recalledIndex, permit?.runningTaskIds ?? []);
    if (this.#deferredKeepalives !== undefined) {
      this.#deferredKeepalives.set(session, keepalive);
      void this.#confirm(leader);
      return;
    }
    const { term, lastIndex } = this.#options;
    const leaseMs = leader.grantLease(nodeId);
    const { idleMs, reconnectMs } = leader.workers.setPace(nodeId, keepalive);
    const worker = leader.workers.get(nodeId);
    const hasTasks = (worker?.draining === true && worker.running > 0) || undefined;
    const lease = {
      leaseMs,
      idleMs,
      reconnectMs,
      hasTasks,
      term: term(),
      index: lastIndex(),
    };
    const grant = { keepalive, lease, permitMs: leader.recall.grant(nodeId, permit) };
    this.#grants.set(session, grant);
    this.#send(session, grant);
  }

  /** Repeats the worker's latest grant with the new recall. That extends neither its lease nor its permit. */
  #announceRecall(workerId: string): void {
    const session = this.#sessions.get(workerId);
    const grant = session && this.#grants.get(session);
    if (session !== undefined && grant?.permitMs !== undefined) this.#send(session, grant);
  }

  #send(session: WorkerSession, { keepalive, lease, permitMs }: Grant): void {
    const { sequence, recalledIndex = 0 } = keepalive;
    const terms = this.#leader?.recall.permitTerms(session.nodeId, permitMs, recalledIndex);
    // Spreading two objects takes longer than the rest of a grant.
    const { leaseMs, idleMs, reconnectMs, hasTasks, term, index } = lease;
    const { recallIndex, permit } = terms ?? {};
    const grant = { leaseMs, idleMs, reconnectMs, hasTasks, term, index, recallIndex, permit };
    session.sendLease(sequence, grant);
  }

  /**
   * Call when this process has stalled. Check-quorum stalled with it, so another node may be the leader. Until
   * a quorum confirms leadership, no lease is granted and no node is considered lost.
   */
  markUnconfirmed(): void {
    if (this.#leader === undefined) return;
    this.#unconfirmedEpoch += 1;
    this.#deferredKeepalives ??= new Map();
    void this.#confirm(this.#leader);
  }

  /** Call when check-quorum has failed, and only the timeout slack keeps this node from stepping down. */
  quorumOverdue(): void {
    if (this.#deferredKeepalives === undefined) this.markUnconfirmed();
  }

  /**
   * Whether another node may have been elected during a stall, and no quorum has confirmed leadership since.
   */
  get isUnconfirmed(): boolean {
    this.#options.checkForStall?.();
    return this.#deferredKeepalives !== undefined;
  }

  /** Confirms leadership with a quorum. If none responds, the next keepalive tries again. */
  async #confirm(leader: QueueLeader): Promise<void> {
    const unconfirmedEpoch = this.#unconfirmedEpoch;
    if (this.#confirmingEpoch === unconfirmedEpoch) return;
    this.#confirmingEpoch = unconfirmedEpoch;
    const isConfirmed = await this.#options.confirmLeadership().then(
      () => true,
      () => false,
    );
    if (this.#confirmingEpoch !== unconfirmedEpoch) return;
    this.#confirmingEpoch = undefined;
    if (!isConfirmed || this.#leader !== leader) return;
    const deferredKeepalives = this.#deferredKeepalives ?? [];
    this.#deferredKeepalives = undefined;
    for (const [session, keepalive] of deferredKeepalives) this.keepalive(session, keepalive);
  }

  /** Proposes the outcome of each reported attempt, unless the log already has it. */
  reports(session: WorkerSession, reports: readonly TaskReport[]): void {
    this.#leader?.attempts.report(session.nodeId, reports);
  }

  /** Progress is stored for readers, but never written to the Raft log. */
  progress(session: WorkerSession, progress: readonly TaskProgress[]): void {
    this.#leader?.attempts.recordProgress(session.nodeId, progress);
  }

  /** Handler log lines are stored in Redis, but never written to the Raft log. */
  logs(session: WorkerSession, logs: readonly TaskLog[]): void {
    this.#leader?.attempts.recordLogLines(session.nodeId, logs);
  }

  /** The worker's stream ended. Its lease is still valid, so its tasks are not reassigned yet. */
  detached(session: WorkerSession): void {
    if (!this.#isCurrent(session)) return;
    this.#sessions.delete(session.nodeId);
    this.#leader?.detach(session.nodeId);
  }

  #isCurrent(session: WorkerSession): boolean {
    return this.#sessions.get(session.nodeId) === session;
  }
}
