// The leader's end of the workers' streams: sessions come and go, the leader of this term hears of
// them, and every keepalive is answered with a lease.
import { requireSuccessor } from "../api/workers/worker-succession.js";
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
  /** Resolves once a quorum has said that this node still leads; rejects where it may not. */
  readonly confirmLeadership: () => Promise<unknown>;
  /** A worker was attached to the leader, or says something new. Default: nobody wants to know. */
  readonly onHello?: () => void;
  /** Calls `doubt()` at once where the event loop has just stood still. Default: nobody watches. */
  readonly lookForStall?: () => void;
}

/** A keepalive and the lease that it was granted. */
interface Granted {
  readonly keepalive: WorkerKeepalive;
  readonly lease: Pick<LeaseGrant, "leaseMs" | "term" | "index">;
  readonly permitMs: number | undefined;
}

export class LeaderSessions implements WorkerSessions {
  readonly #options: LeaderSessionsOptions;
  /** The newest session of each worker; bounded by the nodes and by what they relay. */
  readonly #sessions = new Map<string, WorkerSession>();
  /** The latest of each session in this term. */
  #granted = new WeakMap<WorkerSession, Granted>();
  #leader: QueueLeader | undefined;
  /** What asked for a lease since the leadership is doubted; undefined: it is not. */
  #unanswered: Map<WorkerSession, WorkerKeepalive> | undefined;
  #doubts = 0;
  /** The doubt about which a quorum is being asked. */
  #confirming: number | undefined;

  constructor(options: LeaderSessionsOptions) {
    this.#options = options;
  }

  /** A term of this node as leader begins, or ends with undefined. */
  serve(leader: QueueLeader | undefined): void {
    this.#leader = leader;
    this.#unanswered = undefined;
    this.#confirming = undefined;
    this.#granted = new WeakMap();
    if (leader === undefined) return;
    // A recall begins while an entry is being applied, and this node's own worker would respond synchronously.
    leader.recall.onBegin((workerId) => queueMicrotask(() => this.#announceRecall(workerId)));
    for (const { hello } of this.#sessions.values()) leader.attach(hello);
    this.#options.onHello?.();
  }

  /**
   * A worker opened a stream; the one that it had before is closed. Kept also while this node does
   * not lead.
   * @throws QueueError "superseded" for an earlier stream of an external worker: the node that holds
   *   it has yet to notice that the worker has gone to another one; "forbidden" for who may not
   *   take its place
   */
  attached(session: WorkerSession): void {
    const before = this.#sessions.get(session.nodeId);
    if (before !== undefined && before.hello.attachment > session.hello.attachment) {
      const message = "the worker reconnected on a newer stream";
      throw new QueueError("superseded", message);
    }
    if (before !== undefined) requireSuccessor(session.hello, before.hello.queues);
    before?.close("the node reconnected");
    this.#sessions.set(session.nodeId, session);
    this.#leader?.attach(session.hello);
    this.#options.onHello?.();
  }

  /** The worker says anew what it can run, on a stream that stands. */
  hello(session: WorkerSession, hello: WorkerHello): void {
    if (!this.#isCurrent(session)) return;
    this.#leader?.attach(hello);
    this.#options.onHello?.();
  }

  /**
   * A worker asks for a lease. After a stall it is granted only once a quorum has confirmed that
   * this node still leads.
   */
  keepalive(session: WorkerSession, keepalive: WorkerKeepalive): void {
    this.#options.lookForStall?.();
    const leader = this.#leader;
    if (leader === undefined || !this.#isCurrent(session)) return;
    const { nodeId } = session;
    const { recalledIndex = 0, permit } = keepalive;
    leader.recall.confirmed(nodeId, recalledIndex);
    leader.holds.confirmed(nodeId, recalledIndex, permit?.runningTaskIds ?? []);
    if (this.#unanswered !== undefined) {
      this.#unanswered.set(session, keepalive);
      void this.#confirm(leader);
      return;
    }
    const { term, lastIndex } = this.#options;
    const lease = { leaseMs: leader.granted(nodeId), term: term(), index: lastIndex() };
    const granted = { keepalive, lease, permitMs: leader.recall.grant(nodeId, permit) };
    this.#granted.set(session, granted);
    this.#send(session, granted);
  }

  /** Repeats the worker's latest grant with the new recall. That extends neither its lease nor its permit. */
  #announceRecall(workerId: string): void {
    const session = this.#sessions.get(workerId);
    const granted = session && this.#granted.get(session);
    if (session !== undefined && granted?.permitMs !== undefined) this.#send(session, granted);
  }

  #send(session: WorkerSession, { keepalive, lease, permitMs }: Granted): void {
    const { sequence, recalledIndex = 0 } = keepalive;
    const terms = this.#leader?.recall.terms(session.nodeId, permitMs, recalledIndex);
    session.sendLease(sequence, { ...lease, ...terms });
  }

  /**
   * This process stood still, and check-quorum with it: another node may lead by now. Until a quorum
   * says otherwise no lease is granted, and no node is taken for lost.
   */
  doubt(): void {
    if (this.#leader === undefined) return;
    this.#doubts += 1;
    this.#unanswered ??= new Map();
    void this.#confirm(this.#leader);
  }

  /** Check-quorum has failed, and only slack keeps this node from stepping down. */
  quorumOverdue(): void {
    if (this.#unanswered === undefined) this.doubt();
  }

  /**
   * Whether this node stood still so long that another one may lead by now, and no quorum has said
   * otherwise yet.
   */
  get isDoubted(): boolean {
    this.#options.lookForStall?.();
    return this.#unanswered !== undefined;
  }

  /** Where no quorum answers, the next keepalive asks again. */
  async #confirm(leader: QueueLeader): Promise<void> {
    const doubts = this.#doubts;
    if (this.#confirming === doubts) return;
    this.#confirming = doubts;
    const confirmed = await this.#options.confirmLeadership().then(
      () => true,
      () => false,
    );
    if (this.#confirming !== doubts) return;
    this.#confirming = undefined;
    if (!confirmed || this.#leader !== leader) return;
    const unanswered = this.#unanswered ?? [];
    this.#unanswered = undefined;
    for (const [session, keepalive] of unanswered) this.keepalive(session, keepalive);
  }

  /**
   * Attempts have ended on the worker: each report is proposed, unless the log has its end already.
   */
  reports(session: WorkerSession, reports: readonly TaskReport[]): void {
    this.#leader?.attempts.report(session.nodeId, reports);
  }

  /** How far running attempts have come; shown, never written to the log. */
  progress(session: WorkerSession, progress: readonly TaskProgress[]): void {
    this.#leader?.attempts.progress(session.nodeId, progress);
  }

  /** What handlers wrote; kept in Redis, never written to the log. */
  lines(session: WorkerSession, logs: readonly TaskLog[]): void {
    this.#leader?.attempts.lines(session.nodeId, logs);
  }

  /** The stream of a worker ended. Its lease runs on: what it runs is not given away yet. */
  detached(session: WorkerSession): void {
    if (!this.#isCurrent(session)) return;
    this.#sessions.delete(session.nodeId);
    this.#leader?.detach(session.nodeId);
  }

  #isCurrent(session: WorkerSession): boolean {
    return this.#sessions.get(session.nodeId) === session;
  }
}
