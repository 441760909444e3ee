// The nodes that take work, as the leader knows them: what they can run, how many slots are free,
// and when a silent one may be taken for lost. One directory per leader's term.
import { BUILTIN_TYPE_NAMES, isExternalWorker } from "../../contract/input/identifiers.js";
import { DrainTable } from "../state/drain-table.js";
import {
  type Candidate,
  fits,
  hasHandler,
  takesQueue,
  type BalancerPolicy,
  type Opening,
} from "../balancing/policy.js";
import type { QueuedNeed } from "../balancing/openings.js";
import { NodePace, ServiceTimes } from "../balancing/service-times.js";
import type { TaskReport, WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { NodeStanding } from "../why/node-reasons.js";
import type { Loss } from "../task/attempt-ending.js";

/** Clocks of two machines may run apart; the leader waits this much longer than the lease. */
export const LEASE_MARGIN = 0.25;
/** A worker with a long lease gets no new tasks after this long without a keepalive. */
const OVERDUE_MS = 1_000;

/** With attempts shorter than this, how soon a slot is filled again decides how many a node runs. */
const SHORT_ATTEMPT_MS = 50;
/** Share of its slots that a node keeps, however far it is ahead of the others. */
const AHEAD_SHARE = 0.5;
/** Weight of the newest attempt in a node's mean duration. */
const DURATION_WEIGHT = 0.05;
/** What is left of the recent assignments after one `review`. */
const DECAY = 0.95;

/** Who gets an answer from a node that is probed: this leader, only other nodes, nobody. */
export type Reachability = "direct" | "through-peers" | "none";

export interface AttachedWorker extends Candidate {
  hello: WorkerHello;
  isFallbackFor?: Candidate["isFallbackFor"];
  connected: boolean;
  /** It has been granted a lease since it attached: what is assigned before that it would hand back. */
  leased: boolean;
  /** Its keepalives are late, so it gets no new tasks. */
  overdue: boolean;
  /** It is overdue for longer than the short lease, and is shown as lost. It may still own tasks. */
  silent: boolean;
  /** It became silent while its stream was open: frozen or partitioned, not crashed. */
  stalled: boolean;
  /** Length of its latest lease. */
  leaseMs: number;
  reachability: Reachability;
  /** Leader's monotonic clock when it last granted a lease, or attached. */
  lastGrantMs: number;
  /** Whether it starts every task under a permit. Undefined before its first lease in this term. */
  needsPermit?: boolean;
  /** When all its permits have certainly expired, on the same clock. */
  permitExpiresAtMs?: number;
  running: number;
  draining: boolean;
  /** Assignments of about the last two seconds. */
  recentAssignments: number;
  /** Moving mean of how long attempts took. */
  meanAttemptMs: number;
  reviewsSinceReport: number;
}

export class WorkerDirectory {
  readonly #leaseMs: number;
  readonly #termStartMs: number;
  readonly #handoverMs: number;
  readonly #drains: Pick<DrainTable, "holds">;
  readonly #workers = new Map<string, AttachedWorker>();
  readonly #serviceTimes = new ServiceTimes();

  /**
   * All times are of one monotonic clock: the wall clock may jump, and leases must not run out by it.
   *
   * @param termStartMs when the leader was elected
   * @param handoverMs how long an earlier leader may have granted leases after that
   * @param drains decisions of the log that nodes are to leave
   */
  constructor(
    leaseMs: number,
    termStartMs: number,
    handoverMs: number,
    drains: Pick<DrainTable, "holds"> = new DrainTable(),
  ) {
    this.#leaseMs = leaseMs;
    this.#termStartMs = termStartMs;
    this.#handoverMs = handoverMs;
    this.#drains = drains;
  }

  all(): Iterable<AttachedWorker> {
    return this.#workers.values();
  }

  get(id: string): AttachedWorker | undefined {
    return this.#workers.get(id);
  }

  /** @param running tasks that the table knows on the node */
  attach(hello: WorkerHello, running: number, nowMs: number): AttachedWorker {
    const known = this.#workers.get(hello.nodeId);
    const draining = hello.draining && hello.paused !== true;
    const isFallbackFor = this.#fallbackOf(hello);
    if (known !== undefined) {
      known.hello = hello;
      known.isFallbackFor = isFallbackFor;
      known.connected = true;
      known.leased = false;
      known.overdue = false;
      known.silent = false;
      known.reachability = "direct";
      known.draining = draining;
      known.lastGrantMs = nowMs;
      return known;
    }
    const worker: AttachedWorker = {
      id: hello.nodeId,
      hello,
      isFallbackFor,
      connected: true,
      leased: false,
      overdue: false,
      silent: false,
      stalled: false,
      leaseMs: this.#leaseMs,
      reachability: "direct",
      lastGrantMs: nowMs,
      running,
      draining,
      recentAssignments: 0,
      meanAttemptMs: SHORT_ATTEMPT_MS,
      reviewsSinceReport: 0,
      pace: new NodePace(),
    };
    this.#workers.set(hello.nodeId, worker);
    return worker;
  }

  /** A fallback leaves the nodes their example types. To take one over, a worker must name it. */
  #fallbackOf({ fallback }: WorkerHello): Candidate["isFallbackFor"] {
    if (fallback === undefined) return undefined;
    const except = new Set(fallback.except);
    return (type) => !except.has(type) && !this.#isExample(type);
  }

  #isExample(type: string): boolean {
    if (!BUILTIN_TYPE_NAMES.includes(type)) return false;
    for (const { hello } of this.#workers.values()) {
      if (hello.examples?.types.includes(type) === true && hello.types.includes(type)) return true;
    }
    return false;
  }

  askedLeaseMs(id: string): number {
    return this.#workers.get(id)?.hello.leaseMs ?? this.#leaseMs;
  }

  detach(id: string): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.connected = false;
  }

  granted(id: string, nowMs: number, leaseMs = this.#leaseMs): void {
    const worker = this.#workers.get(id);
    if (worker === undefined) return;
    worker.lastGrantMs = nowMs;
    worker.leased = true;
    worker.leaseMs = leaseMs;
    worker.overdue = false;
    worker.silent = false;
    worker.stalled = false;
    worker.reachability = "direct";
  }

  /**
   * What probing the node has shown. A node that only others reach gets no work from this leader.
   */
  noteReachability(id: string, reachability: Reachability): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.reachability = reachability;
  }

  /** It has given up its lease: nothing is given to it until it has a new one. */
  revoked(id: string): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.leased = false;
  }

  /**
   * Passes over the nodes that are lost by now, until they ask for a lease again. An external worker that
   * has left does not come back: each of its processes has an id of its own.
   */
  noteSilent(nowMs: number, slackMs = 0): void {
    for (const worker of this.#workers.values()) {
      const hasExpired = this.isLost(worker.id, nowMs, worker.leaseMs);
      const isLate =
        worker.hello.leaseMs !== undefined && nowMs - worker.lastGrantMs > OVERDUE_MS + slackMs;
      worker.overdue = hasExpired || isLate;
      worker.silent = hasExpired || (isLate && this.isLost(worker.id, nowMs));
      worker.stalled ||= worker.silent && worker.connected;
      const hasLeft = worker.silent && !worker.connected && worker.running === 0;
      if (hasLeft && isExternalWorker(worker.id)) this.#workers.delete(worker.id);
    }
  }

  /** It is decided, and soon committed, that the node is to leave. */
  drain(id: string): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.draining = true;
  }

  /** Whether it is given work at all, as soon as a slot is free. */
  takesWork(worker: AttachedWorker): boolean {
    const { connected, leased, overdue, reachability } = worker;
    const isHeard = connected && !overdue && reachability === "direct";
    return isHeard && leased && worker.hello.paused !== true && !this.isDraining(worker);
  }

  /** In one word, for people. */
  stateOf(worker: AttachedWorker): NodeStanding["state"] {
    if (!worker.connected || worker.overdue) return "lost";
    if (this.isDraining(worker)) return "draining";
    if (worker.hello.paused === true) return "paused";
    return worker.leased ? "active" : "joining";
  }

  /** The nodes that take work now, each with the slots that it may fill, plus its prefetch credit if given. */
  openings(
    policy: Pick<BalancerPolicy, "shareOf">,
    creditOf?: (worker: AttachedWorker) => number,
  ): Opening[] {
    const perShare = this.#recentPerShare(policy);
    const openings: Opening[] = [];
    for (const worker of this.#workers.values()) {
      if (!this.takesWork(worker)) continue;
      const credit = creditOf?.(worker);
      if (credit === 0) continue;
      const capacity = worker.hello.concurrency + (credit ?? 0);
      const lead = leadOf(worker, policy.shareOf(worker), perShare);
      const heldBack = Math.min(lead, capacity * (1 - AHEAD_SHARE));
      const freeSlots = Math.ceil(capacity - heldBack) - worker.running;
      if (freeSlots > 0) openings.push({ worker, freeSlots });
    }
    return openings;
  }

  /** How every node stands that has attached in this term, to explain why a task waits. */
  standings(policy: Pick<BalancerPolicy, "shareOf">): NodeStanding[] {
    const free = new Map(
      this.openings(policy).map(({ worker, freeSlots }) => [worker.id, freeSlots]),
    );
    return Array.from(this.#workers.values(), (worker) => ({
      node: worker,
      state: this.stateOf(worker),
      takesWork: this.takesWork(worker),
      freeSlots: free.get(worker.id) ?? 0,
    }));
  }

  /** Takes no more work: it is being stopped, or is to leave. */
  isDraining({ id, draining, hello }: AttachedWorker): boolean {
    return draining || this.#drains.holds(id, hello.startedAtMs);
  }

  /** Whether the worker is known to be shutting down, to this leader or from the log. */
  isLeaving(id: string): boolean {
    const worker = this.#workers.get(id);
    if (worker !== undefined) return this.isDraining(worker);
    // A node keeps its ID when it restarts, so its record may be of an earlier process.
    return isExternalWorker(id) && this.#drains.holds(id, undefined);
  }

  /** Recent assignments for each unit of a share, over the mesh. */
  #recentPerShare(policy: Pick<BalancerPolicy, "shareOf">): number {
    let recent = 0;
    let shares = 0;
    for (const worker of this.#workers.values()) {
      // A worker that gets nothing serves other types. Holding slots back for it would only waste them.
      if (!worker.connected || worker.recentAssignments < 1) continue;
      recent += worker.recentAssignments;
      shares += policy.shareOf(worker) ?? 0;
    }
    return shares === 0 ? 0 : recent / shares;
  }

  /** An attempt at a task of this type has ended on the node. */
  reported(id: string, type: string, { outcome, startedAtMs, finishedAtMs }: TaskReport): void {
    const worker = this.#workers.get(id);
    if (worker === undefined || outcome?.$case === "handedBack") return;
    worker.reviewsSinceReport = 0;
    const durationMs = Math.max(0, finishedAtMs - startedAtMs);
    worker.meanAttemptMs += DURATION_WEIGHT * (durationMs - worker.meanAttemptMs);
    this.#serviceTimes.took(
      worker.pace,
      type,
      durationMs,
      outcome?.$case === "result" || outcome?.$case === "suspended",
    );
  }

  /**
   * Called at a steady pace: what was assigned long ago counts less and less, and the nodes' service
   * times are compared anew.
   */
  review(): void {
    for (const worker of this.#workers.values()) {
      worker.recentAssignments *= DECAY;
      worker.reviewsSinceReport += 1;
    }
    const connected = [...this.#workers.values()].filter((worker) => worker.connected);
    this.#serviceTimes.compare(connected.map(({ pace }) => pace));
  }

  occupied(id: string, change: 1 | -1): void {
    const worker = this.#workers.get(id);
    if (worker === undefined) return;
    worker.running += change;
    if (change > 0) worker.recentAssignments += 1;
  }

  /** Removes from every node the example types that an application has taken over. */
  retireExamples(isTakenOver: (type: string) => boolean): void {
    for (const worker of this.#workers.values()) {
      const { hello } = worker;
      const retired = hello.examples?.types.filter(isTakenOver) ?? [];
      if (retired.length === 0) continue;
      worker.hello = { ...hello, types: hello.types.filter((type) => !retired.includes(type)) };
    }
  }

  /** Whether a live worker could run such a task, given a free slot. */
  serves({ queue, type, requires }: QueuedNeed): boolean {
    for (const worker of this.#workers.values()) {
      const isLive = worker.connected && !worker.overdue && !this.isDraining(worker);
      if (worker.hello.paused === true) continue;
      if (isLive && takesQueue(worker, queue) && fits(worker, type, requires)) return true;
    }
    return false;
  }

  /** Every type that a live node handles, by name. */
  types(): readonly string[] {
    const connected = [...this.#workers.values()].filter((worker) => worker.connected);
    return [...new Set(connected.flatMap(({ hello }) => hello.types))].sort();
  }

  /** Whether a live worker handles the type, free or not. A fallback counts only in its queues. */
  handles(type: string, queue?: string): boolean {
    for (const worker of this.#workers.values()) {
      if (!worker.connected || !hasHandler(worker, type)) continue;
      if (queue === undefined || worker.hello.types.includes(type) || takesQueue(worker, queue))
        return true;
    }
    return false;
  }

  /** Whether a lease of this length has certainly expired, so that the worker's tasks can be released. */
  isLost(id: string, nowMs: number, leaseMs = this.#leaseMs): boolean {
    return this.lostInMs(id, nowMs, leaseMs) < 0;
  }

  /** Time until `isLost`; negative from then on. */
  lostInMs(id: string, nowMs: number, leaseMs: number): number {
    return leaseMs * (1 + LEASE_MARGIN) - this.silentForMs(id, nowMs);
  }

  /** Time since any leader can have granted the worker a lease; negative while an earlier one still can. */
  silentForMs(id: string, nowMs: number): number {
    return nowMs - (this.#workers.get(id)?.lastGrantMs ?? this.#termStartMs + this.#handoverMs);
  }

  /**
   * How a lost node was lost. The system ends the connections of a process that ends: one that stands
   * says that the process lives. A node that has not attached in this term may have ended before.
   */
  lossOf(id: string): Loss {
    const worker = this.#workers.get(id);
    return worker !== undefined && (worker.connected || worker.stalled) ? "lapsed" : "gone";
  }
}

/**
 * How many more tasks than its share the node got of late, 0 where attempts are long. The node nearest
 * to the leader gets its slots filled soonest, and with short attempts that alone would make it run far
 * more than the others: each task of its lead holds one of its slots back.
 */
function leadOf(worker: AttachedWorker, share: number | undefined, recentPerShare: number): number {
  if (share === undefined || worker.meanAttemptMs >= SHORT_ATTEMPT_MS) return 0;
  // It finished nothing for a whole review period, so its current attempts are not short.
  if (worker.reviewsSinceReport > 1) return 0;
  return Math.max(0, worker.recentAssignments - share * recentPerShare);
}
