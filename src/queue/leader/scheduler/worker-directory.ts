// The leader's view of the workers: what they can run, their free slots, and when a silent one counts as lost.
// Each leader term has its own directory.
import { createHash } from "node:crypto";
import { BUILTIN_TYPE_NAMES, isExternalWorker } from "../../../contract/input/identifiers.js";
import { DrainTable } from "../../state/drain-table.js";
import {
  type Candidate,
  isEligible,
  type QueuedRequirements,
  hasHandler,
  servesQueue,
  type BalancerPolicy,
  type SlotOffer,
  isOpenTo,
} from "../../balancing/policy.js";
import { NodeServiceTimes, ServiceTimes } from "../../balancing/service-times.js";
import type { Assignment } from "../../../gen/mesh/v1/command.js";
import type {
  TaskReport,
  WorkerHello,
  WorkerKeepalive,
} from "../../../gen/mesh/v1/worker_service.js";
import type { NodeAvailability } from "../../why/node-reasons.js";
import type { Loss } from "../../task/attempt-ending.js";
import { Batches } from "./batches.js";
import { FleetPace, type Pace } from "./fleet-pace.js";

/** The leader waits this fraction longer than a lease, to allow for clock drift. */
export const LEASE_MARGIN = 0.25;
/** A worker with a long lease gets no new tasks after this long without a keepalive. */
const OVERDUE_MS = 1_000;

/** The policy chooses among at least this many idle workers of a kind, however few tasks are pending. */
const MIN_IDLE_CANDIDATES = 32;
/** Service times are compared less often in a large fleet, so that an update visits this many workers on average. */
const WORKERS_COMPARED_PER_UPDATE = 100;

/** For attempts shorter than this, a node's throughput depends mainly on how fast its slots are refilled. */
const SHORT_ATTEMPT_MS = 50;
/** The share of its slots that a node keeps, however many more tasks it has received than the others. */
const MIN_SLOT_SHARE = 0.5;
/** Weight of the newest attempt in a node's mean duration. */
const DURATION_WEIGHT = 0.05;
/** Decay factor applied to recent assignments on each `updateStatistics`. */
const ASSIGNMENT_DECAY = 0.95;

/** Who can reach a node with a probe: this leader, only other nodes, or nobody. */
export type Reachability = "direct" | "through-peers" | "none";

export interface AttachedWorker extends Candidate {
  hello: WorkerHello;
  isFallbackFor?: Candidate["isFallbackFor"];
  foreignQueues?: Candidate["foreignQueues"];
  connected: boolean;
  /**
   * Whether it has been granted a lease since it attached. It would hand back any task assigned before that.
   */
  leased: boolean;
  /** Its keepalives are late, so it gets no new tasks. */
  overdue: boolean;
  /** It has been overdue for longer than the short lease, and is shown as lost. It may still own tasks. */
  silent: boolean;
  /** It became silent while its stream was open: frozen or partitioned, not crashed. */
  stalled: boolean;
  /** Length of its latest lease. */
  leaseMs: number;
  reachability: Reachability;
  /** The leader's monotonic time at the latest lease grant or attach. */
  lastGrantMs: number;
  /** While it pauses its keepalives, the time from which it counts as silent. */
  idleUntilMs?: number | undefined;
  /** Equal for external workers that can run the same tasks. */
  kind: string;
  /** Whether it was assigned a task since its latest grant, which makes its next keepalive due. */
  hasNewTasks?: boolean;
  /** Whether its latest attempt failed. */
  hasFailed?: boolean;
  /** Whether it starts every task under a permit. Undefined before its first lease in this term. */
  needsPermit?: boolean;
  /** When all its permits have certainly expired, on the same clock. */
  permitExpiresAtMs?: number;
  /** The index of its newest assignment in this term, committed or not. */
  lastFence?: number;
  running: number;
  draining: boolean;
  /** The number of assignments in about the last two seconds. */
  recentAssignments: number;
  /** Moving mean of how long attempts took. */
  meanAttemptMs: number;
  updatesSinceReport: number;
}

/** A worker that fails quickly is always idle and awake. It does not count, or it would get every task. */
function isAwake({ idleUntilMs, hasFailed }: AttachedWorker): boolean {
  return idleUntilMs === undefined && hasFailed !== true;
}

export class WorkerDirectory {
  readonly batches = new Batches();
  readonly #leaseMs: number;
  readonly #termStartMs: number;
  readonly #handoverMs: number;
  readonly #drains: Pick<DrainTable, "isDrained">;
  readonly #isShortOfCpu: () => boolean;
  /** In a large fleet, the least recently assigned come first. */
  readonly #workers = new Map<string, AttachedWorker>();
  /** The mesh's own nodes, which alone have example handlers. */
  readonly #nodes: AttachedWorker[] = [];
  readonly #serviceTimes = new ServiceTimes();
  readonly #pace = new FleetPace();
  #updatesSinceComparison = 0;

  /**
   * All times are monotonic, so that a wall clock jump cannot expire a lease.
   *
   * @param termStartMs when the leader was elected
   * @param handoverMs how long after that an earlier leader may still have granted leases
   * @param drains the committed drain decisions
   * @param isShortOfCpu whether any node of the mesh is short of CPU time
   */
  constructor(
    leaseMs: number,
    termStartMs: number,
    handoverMs: number,
    drains: Pick<DrainTable, "isDrained"> = new DrainTable(),
    isShortOfCpu: () => boolean = () => false,
  ) {
    this.#isShortOfCpu = isShortOfCpu;
    this.#leaseMs = leaseMs;
    this.#termStartMs = termStartMs;
    this.#handoverMs = handoverMs;
    this.#drains = drains;
  }

  all(): Iterable<AttachedWorker> {
    return this.#workers.values();
  }

  /** An external worker that has shut down cleanly has left, although it is known until its lease expires. */
  hasLeft(id: string): boolean {
    const worker = this.#workers.get(id);
    if (worker === undefined) return true;
    const hasStopped = !worker.connected && worker.running === 0 && this.isDraining(worker);
    return hasStopped && isExternalWorker(id);
  }

  get(id: string): AttachedWorker | undefined {
    return this.#workers.get(id);
  }

  /** @param running the number of slots that the node's tasks in the assignment table use */
  attach(hello: WorkerHello, running: number, nowMs: number): AttachedWorker {
    this.#pace.attach(hello);
    const existing = this.#workers.get(hello.nodeId);
    const attachment = {
      hello,
      kind: kindOf(hello),
      isFallbackFor: this.#fallbackOf(hello),
      connected: true,
      leased: false,
      overdue: false,
      silent: false,
      reachability: "direct",
      draining: hello.draining && hello.paused !== true,
      lastGrantMs: nowMs,
      idleUntilMs: undefined,
    } satisfies Partial<AttachedWorker>;
    if (existing !== undefined) return Object.assign(existing, attachment);
    const worker: AttachedWorker = {
      id: hello.nodeId,
      ...attachment,
      stalled: false,
      leaseMs: this.#leaseMs,
      running,
      recentAssignments: 0,
      meanAttemptMs: SHORT_ATTEMPT_MS,
      updatesSinceReport: 0,
      serviceTimes: new NodeServiceTimes(),
    };
    this.#workers.set(hello.nodeId, worker);
    if (!isExternalWorker(worker.id)) this.#nodes.push(worker);
    return worker;
  }

  /**
   * A fallback handler does not receive the nodes' example types. To take one over, a worker must declare it by
   * name.
   */
  #fallbackOf({ fallback }: WorkerHello): Candidate["isFallbackFor"] {
    if (fallback === undefined) return undefined;
    const except = new Set(fallback.except);
    const { exceptPrefix } = fallback;
    return (type) =>
      !except.has(type) &&
      (exceptPrefix === undefined || !type.startsWith(exceptPrefix)) &&
      !this.#isExample(type);
  }

  #isExample(type: string): boolean {
    if (!BUILTIN_TYPE_NAMES.includes(type)) return false;
    for (const { hello } of this.#nodes) {
      if (hello.examples?.types.includes(type) === true && hello.types.includes(type)) return true;
    }
    return false;
  }

  requestedLeaseMs(id: string): number {
    return this.#workers.get(id)?.hello.leaseMs ?? this.#leaseMs;
  }

  detach(id: string): void {
    this.#pace.detach(id);
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.connected = false;
  }

  recordGrant(id: string, nowMs: number, leaseMs = this.#leaseMs): void {
    const worker = this.#workers.get(id);
    if (worker === undefined) return;
    worker.lastGrantMs = nowMs;
    worker.idleUntilMs = undefined;
    worker.hasNewTasks = false;
    worker.leased = true;
    worker.leaseMs = leaseMs;
    worker.overdue = false;
    worker.silent = false;
    worker.stalled = false;
    worker.reachability = "direct";
  }

  /** Decides how long the worker may wait after its latest grant, which responds to `keepalive`. */
  setPace(id: string, keepalive: Pick<WorkerKeepalive, "idle" | "steady">): Pace {
    const worker = this.#workers.get(id);
    if (worker === undefined) return {};
    const pace = this.#pace.paceOf(worker, keepalive);
    if (pace.idleMs !== undefined) worker.idleUntilMs = worker.lastGrantMs + pace.idleMs;
    return pace;
  }

  /** While a node rests, its Raft messages stand in for its keepalives, so its silence is noticed as quickly. */
  recordRaftMessage(id: string, nowMs: number): void {
    const worker = this.#workers.get(id);
    if (worker?.idleUntilMs !== undefined && worker.hasNewTasks !== true)
      worker.idleUntilMs = nowMs;
  }

  /** Records a probe result. A node that only peers can reach gets no work from this leader. */
  setReachability(id: string, reachability: Reachability): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.reachability = reachability;
  }

  /** Records that the worker relinquished its lease. It gets no tasks until it has a new one. */
  recordRevocation(id: string): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.leased = false;
  }

  /**
   * Marks workers that are overdue or silent. They get no tasks until they renew their lease. A departed
   * external worker is removed, because each of its processes has a new ID.
   */
  markSilent(nowMs: number, slackMs = 0): void {
    for (const worker of this.#workers.values()) {
      const hasExpired = this.isLost(worker.id, nowMs, worker.leaseMs);
      if (worker.idleUntilMs !== undefined && (worker.hasNewTasks === true || !worker.connected))
        worker.idleUntilMs = Math.min(worker.idleUntilMs, nowMs);
      const waitedMs = nowMs - (worker.idleUntilMs ?? worker.lastGrantMs);
      const isLate = worker.hello.leaseMs !== undefined && waitedMs > OVERDUE_MS + slackMs;
      worker.overdue = hasExpired || isLate;
      worker.silent = hasExpired || (isLate && this.isLost(worker.id, nowMs));
      worker.stalled ||= worker.silent && worker.connected;
      const hasLeft = worker.silent && !worker.connected && worker.running === 0;
      if (hasLeft && isExternalWorker(worker.id)) this.#workers.delete(worker.id);
    }
  }

  /** Marks the node as draining. */
  drain(id: string): void {
    const worker = this.#workers.get(id);
    if (worker !== undefined) worker.draining = true;
  }

  /** Whether the worker can be given tasks when it has a free slot. */
  acceptsWork(worker: AttachedWorker): boolean {
    const { connected, leased, overdue, reachability } = worker;
    const isReachable = connected && !overdue && reachability === "direct";
    return isReachable && leased && worker.hello.paused !== true && !this.isDraining(worker);
  }

  /** A one-word state for diagnostics. */
  stateOf(worker: AttachedWorker): NodeAvailability["state"] {
    if (!worker.connected || worker.overdue) return "lost";
    if (this.isDraining(worker)) return "draining";
    if (worker.hello.paused === true) return "paused";
    return worker.leased ? "active" : "joining";
  }

  /**
   * The nodes that accept work now, each with the slots that it may fill, plus its prefetch credit if given.
   * @param hasTasks omits the workers that serve no such queue, which in an application with many queues is most
   * @param maxTasks omits the workers of a kind once each of these tasks could get an idle one
   */
  offers(
    policy: Pick<BalancerPolicy, "shareOf">,
    creditOf?: (worker: AttachedWorker) => number,
    hasTasks: (queue: string) => boolean = () => true,
    maxTasks = Infinity,
  ): SlotOffer[] {
    const recentPerShare = this.#recentPerShare(policy);
    const offers: SlotOffer[] = [];
    const maxIdle = Math.max(MIN_IDLE_CANDIDATES, maxTasks);
    const idleByKind = new Map<string, number>();
    // Waking a worker costs the nodes more than its task does, and a backlog would wake the whole fleet.
    const sparesResting = maxTasks < Infinity && this.#pace.isLarge && this.#isShortOfCpu();
    for (const worker of sparesResting ? this.#awakeFirst() : this.#workers.values()) {
      const idleCount = idleByKind.get(worker.kind) ?? 0;
      if (idleCount >= (sparesResting && !isAwake(worker) ? maxTasks : maxIdle)) continue;
      const { queues } = worker.hello;
      if ((queues.length > 0 && !queues.some(hasTasks)) || !this.acceptsWork(worker)) continue;
      // Without a fresh permit, it would return a prefetched task.
      if (creditOf !== undefined && worker.idleUntilMs !== undefined) continue;
      const credit = creditOf?.(worker);
      if (credit === 0) continue;
      const capacity = worker.hello.concurrency + (credit ?? 0);
      const excess = excessAssignments(worker, policy.shareOf(worker), recentPerShare);
      const heldBack = Math.min(excess, capacity * (1 - MIN_SLOT_SHARE));
      const freeSlots = Math.ceil(capacity - heldBack) - worker.running;
      if (freeSlots <= 0) continue;
      offers.push({ worker, freeSlots });
      if (worker.running === 0) idleByKind.set(worker.kind, idleCount + 1);
    }
    return offers;
  }

  *#awakeFirst(): Iterable<AttachedWorker> {
    for (const worker of this.#workers.values()) if (isAwake(worker)) yield worker;
    for (const worker of this.#workers.values()) if (!isAwake(worker)) yield worker;
  }

  /** The status of every node that attached in this term, used to explain why a task waits. */
  statuses(policy: Pick<BalancerPolicy, "shareOf">): NodeAvailability[] {
    const freeSlotsById = new Map(
      this.offers(policy).map(({ worker, freeSlots }) => [worker.id, freeSlots]),
    );
    const present = [...this.#workers.values()].filter(({ id }) => !this.hasLeft(id));
    return present.map((worker) => ({
      node: worker,
      state: this.stateOf(worker),
      acceptsWork: this.acceptsWork(worker),
      freeSlots: freeSlotsById.get(worker.id) ?? 0,
    }));
  }

  /** Whether the worker takes no more work because it is stopping or being drained. */
  isDraining({ id, draining, hello }: AttachedWorker): boolean {
    return draining || this.#drains.isDrained(id, hello.startedAtMs);
  }

  /** Whether the worker is shutting down, according to this leader or to the log. */
  isShuttingDown(id: string): boolean {
    const worker = this.#workers.get(id);
    if (worker !== undefined) return this.isDraining(worker);
    // A node keeps its ID when it restarts, so its record may be of an earlier process.
    return isExternalWorker(id) && this.#drains.isDrained(id, undefined);
  }

  /** Recent assignments per unit of share, across the mesh. */
  #recentPerShare(policy: Pick<BalancerPolicy, "shareOf">): number {
    let recentAssignments = 0;
    let totalShares = 0;
    for (const worker of this.#workers.values()) {
      // A worker without recent assignments serves other types. Holding slots back for it would only waste
      // them.
      if (!worker.connected || worker.recentAssignments < 1) continue;
      recentAssignments += worker.recentAssignments;
      totalShares += policy.shareOf(worker) ?? 0;
    }
    return totalShares === 0 ? 0 : recentAssignments / totalShares;
  }

  /** Records a finished attempt in the node's timing statistics. */
  recordReport(id: string, type: string, report: TaskReport): void {
    const { outcome, startedAtMs, finishedAtMs } = report;
    const worker = this.#workers.get(id);
    if (worker === undefined || outcome?.$case === "handedBack") return;
    worker.updatesSinceReport = 0;
    worker.hasFailed = outcome?.$case !== "result" && outcome?.$case !== "suspended";
    const durationMs = Math.max(0, finishedAtMs - startedAtMs);
    worker.meanAttemptMs += DURATION_WEIGHT * (durationMs - worker.meanAttemptMs);
    this.#serviceTimes.record(worker.serviceTimes, type, durationMs, !worker.hasFailed);
  }

  /** Decays recent assignments and compares service times. Call it at a fixed interval. */
  updateStatistics(): void {
    for (const worker of this.#workers.values()) {
      worker.recentAssignments *= ASSIGNMENT_DECAY;
      worker.updatesSinceReport += 1;
    }
    this.#updatesSinceComparison += 1;
    if (this.#updatesSinceComparison * WORKERS_COMPARED_PER_UPDATE < this.#workers.size) return;
    this.#updatesSinceComparison = 0;
    const connected = [...this.#workers.values()].filter((worker) => worker.connected);
    this.#serviceTimes.compare(connected.map(({ serviceTimes }) => serviceTimes));
  }

  /** Frees the slot of an attempt, unless other tasks of its batch still use it. */
  release(id: string, assignment: Assignment): void {
    if (this.batches.remove(id, assignment)) this.adjustRunning(id, -1);
  }

  adjustRunning(id: string, delta: 1 | -1): void {
    const worker = this.#workers.get(id);
    if (worker === undefined) return;
    worker.running += delta;
    if (delta < 0) return;
    worker.recentAssignments += 1;
    worker.hasNewTasks = true;
    if (this.#workers.size <= MIN_IDLE_CANDIDATES) return;
    this.#workers.delete(id);
    this.#workers.set(id, worker);
  }

  /** Removes from every node the example types that an application has taken over. */
  retireExamples(isTakenOver: (type: string) => boolean): void {
    for (const worker of this.#nodes) {
      const { hello } = worker;
      const retired = hello.examples?.types.filter(isTakenOver) ?? [];
      if (retired.length === 0) continue;
      worker.hello = { ...hello, types: hello.types.filter((type) => !retired.includes(type)) };
    }
  }

  /** Whether a live worker could run such a task, given a free slot. */
  serves(task: QueuedRequirements): boolean {
    for (const worker of this.#workers.values()) {
      const isLive = worker.connected && !worker.overdue && !this.isDraining(worker);
      if (worker.hello.paused === true) continue;
      if (isLive && isEligible(worker, task)) return true;
    }
    return false;
  }

  /** The sorted names of all types that a live node handles. */
  types(): readonly string[] {
    const connected = [...this.#workers.values()].filter((worker) => worker.connected);
    return [...new Set(connected.flatMap(({ hello }) => hello.types))].sort();
  }

  /** Whether a live worker handles the type, free or not. A fallback counts only in its queues, and if it is open to the task. */
  handles(type: string, queue?: string, requires: readonly string[] = []): boolean {
    for (const worker of this.#workers.values()) {
      if (!worker.connected || !hasHandler(worker, type)) continue;
      if (queue === undefined || worker.hello.types.includes(type)) return true;
      if (servesQueue(worker, queue) && isOpenTo(worker.hello, requires)) return true;
    }
    return false;
  }

  /** Whether a lease of this length has certainly expired, so that the worker's tasks can be released. */
  isLost(id: string, nowMs: number, leaseMs = this.#leaseMs): boolean {
    return this.lostInMs(id, nowMs, leaseMs) < 0;
  }

  /** Time until `isLost` becomes true. Negative after that. */
  lostInMs(id: string, nowMs: number, leaseMs: number): number {
    return leaseMs * (1 + LEASE_MARGIN) - this.silentForMs(id, nowMs);
  }

  /**
   * Time since the last moment at which any leader could have granted the worker a lease. Negative while an
   * earlier leader still could.
   */
  silentForMs(id: string, nowMs: number): number {
    return nowMs - (this.#workers.get(id)?.lastGrantMs ?? this.#termStartMs + this.#handoverMs);
  }

  /**
   * Classifies a lost worker. The OS closes the connections of a process that exits, so an open connection
   * means that the process is alive. A worker that never attached in this term is assumed to have exited.
   */
  lossOf(id: string): Loss {
    const worker = this.#workers.get(id);
    return worker !== undefined && (worker.connected || worker.stalled) ? "lapsed" : "gone";
  }
}

/**
 * How many tasks the node recently received beyond its share, or 0 if its attempts are long. With short
 * attempts, the node nearest to the leader would run far more than the others, because its slots refill
 * soonest. Each excess task therefore holds back one slot.
 */
function excessAssignments(
  worker: AttachedWorker,
  share: number | undefined,
  recentPerShare: number,
): number {
  if (share === undefined || worker.meanAttemptMs >= SHORT_ATTEMPT_MS) return 0;
  // The node finished nothing for a whole statistics interval, so its current attempts are not short.
  if (worker.updatesSinceReport > 1) return 0;
  return Math.max(0, worker.recentAssignments - share * recentPerShare);
}

/** Each node is a kind of its own, because weights and example handlers depend on the node. */
function kindOf(hello: WorkerHello): string {
  const { nodeId, types, heldTypes, fallback, labels, onlyLabel, queues } = hello;
  if (!isExternalWorker(nodeId)) return nodeId;
  // A digest is quicker to compare than up to a thousand types.
  const ownQueues = hello.defaults?.items.map(({ queue }) => queue);
  const capabilities = JSON.stringify([
    types,
    heldTypes,
    fallback,
    labels,
    onlyLabel,
    queues,
    ownQueues,
  ]);
  return createHash("sha256").update(capabilities).digest("base64");
}
