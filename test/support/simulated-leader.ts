// Runs a QueueLeader over a simulated log and Redis. The test decides when entries commit, and a separate model
// that never fails provides the expected state.
import { expect, vi } from "vitest";
import { type Command, CommandBatch, type OperateCommand } from "../../src/gen/mesh/v1/command.js";
import type { Operation } from "../../src/gen/mesh/v1/operation.js";
import type { QueueLimits } from "../../src/gen/mesh/v1/queue.js";
import type { TaskReport } from "../../src/gen/mesh/v1/worker_service.js";
import type { SubmitTaskRequest } from "../../src/gen/mesh/v1/task_service.js";
import { LogClock } from "../../src/queue/log-time/log-clock.js";
import { SUPPORTED_VERSION } from "../../src/queue/state/mesh-version.js";
import {
  LEASE_EXPIRED,
  type QueueChange,
  isPrefetched,
  type RunningTask,
} from "../../src/contract/worker-protocol.js";
import type { AbortedAttempts } from "../../src/queue/state/aborted-attempts.js";
import { AssignmentTable } from "../../src/queue/state/assignment-table.js";
import type { OperationResult } from "../../src/queue/leader/requests/operations.js";
import { pendingResponse, stepsOf } from "../../src/queue/state/operation-steps.js";
import { OperationTable } from "../../src/queue/state/operation-table.js";
import { QueueTable } from "../../src/queue/state/queue-table.js";
import { DefinitionCache } from "../../src/queue/state/definition-cache.js";
import { ScheduleTable } from "../../src/queue/state/schedule-table.js";
import { QueueLeader, type LeaderSettings } from "../../src/queue/leader/leader.js";
import type { CommittedEntry } from "../../src/queue/state/committed-entry.js";
import { FakeClocks } from "./fake-clocks.js";
import { LimitsChecker } from "./limits-checker.js";
import {
  BACKOFF,
  ManualLog,
  NOW_MS,
  operation,
  taskReport,
  turns,
  workerHello,
} from "./queue-fixtures.js";
import { SimulatedRedis } from "./simulated-redis.js";
import { FINISHED, TaskStates } from "./task-states.js";

export const LEASE_MS = 1_000;
export const LONG_LEASE_MS = 10_000;
const HANDOVER_MS = 500;
const OPERATION_LIFETIME_MS = 120_000;
const LIMITS = { maxTasks: 6, minLineCapacity: 3, lowWater: 2, maxLines: 4 };
const READ_LIMIT = 3;
/** Names of the queues that tests use. */
export const QUEUES = ["a", "b"] as const;
const RETENTION = { maxAgeMs: 60_000, maxCount: 100 };

export class SimulatedLeader {
  readonly redis = new SimulatedRedis();
  readonly model = new TaskStates();
  readonly table = new AssignmentTable();
  readonly queues = new QueueTable();
  readonly operations = new OperationTable();
  readonly #schedules = new ScheduleTable();
  #operationCount = 0;
  readonly entries: CommittedEntry[] = [];
  readonly acknowledged = new Set<string>();
  readonly requests: SubmitTaskRequest[] = [];
  /** Every operation that was sent, in order. */
  readonly calls: { kind: NonNullable<Command["kind"]>; request: Operation }[] = [];
  /** Task ids, once for each time that they were prefetched. */
  readonly prefetched: string[] = [];
  /** Invariant violations, in order of occurrence. */
  readonly violations: string[] = [];
  readonly nodes = new Map<
    string,
    { readonly concurrency: number; attached: boolean; readonly leaseMs: number | undefined }
  >();
  /** The types and labels of workers that differ from the default. Set them before attaching. */
  readonly capabilities = new Map<string, { types: string[]; labels: string[] }>();
  readonly clocks = new FakeClocks(NOW_MS);
  readonly #logClock = new LogClock({
    nodeId: "n0",
    clocks: this.clocks,
    voters: () => ["n0", "n1", "n2"],
    onEvent: () => undefined,
  });
  #lastTimestampMs = 0;
  /** Total offset that the test has applied to the leader's wall clock. */
  #clockOffsetMs = 0;
  leader: QueueLeader;
  #log: ManualLog;
  readonly #limitsChecker = new LimitsChecker(this.table, this.model);
  readonly #definitions = new DefinitionCache(1_000_000);
  #pendingCalls = 0;
  /**
   * The prefetch that workers announce when they attach. If positive, the leader also treats their task types
   * as short.
   */
  prefetch = 0;
  /** Overrides for the next leader. */
  settings: Partial<LeaderSettings> = {};
  /** If set, later leaders hold keys until the test confirms that their handlers have returned. */
  aborted: AbortedAttempts | undefined;
  /** The mesh version. */
  version = SUPPORTED_VERSION;
  /** Lease expiry times as workers see them, by worker and by attempt. */
  readonly #leaseEndMs = new Map<string, number>();
  readonly #ownedUntilMs = new Map<string, number>();

  constructor() {
    this.#log = new ManualLog(1);
    this.leader = this.#elect();
  }

  /** Number of calls without a response. */
  get pendingCalls(): number {
    return this.#pendingCalls;
  }

  attach(nodeId: string, concurrency = 2, leaseMs = this.nodes.get(nodeId)?.leaseMs): void {
    this.nodes.set(nodeId, { concurrency, attached: true, leaseMs });
    const { prefetch } = this;
    const { hello, serviceTimes } = this.leader.attach(
      workerHello(nodeId, { concurrency, leaseMs, prefetch, ...this.capabilities.get(nodeId) }),
    );
    for (const type of prefetch > 0 ? hello.types : []) {
      while (serviceTimes.meanMs(type) === undefined) serviceTimes.record(type, 1, true);
    }
    this.grant(nodeId);
  }

  /** Returns the length of the lease. */
  grant(nodeId: string): number {
    const leaseMs = this.leader.grantLease(nodeId);
    for (const { assignment, fence } of this.table.ofNode(nodeId)) {
      // After a gap, a worker has aborted the attempt, and a new lease does not revive it.
      const key = `${assignment.taskId} ${fence}`;
      const nowMs = this.clocks.monotonicMs();
      if (nowMs < (this.#ownedUntilMs.get(key) ?? Infinity))
        this.#ownedUntilMs.set(key, nowMs + leaseMs);
    }
    this.#leaseEndMs.set(nodeId, this.clocks.monotonicMs() + leaseMs);
    return leaseMs;
  }

  detach(nodeId: string): void {
    const node = this.nodes.get(nodeId);
    if (node !== undefined) node.attached = false;
    this.leader.detach(nodeId);
  }

  submit(request: SubmitTaskRequest, resend = false): void {
    this.requests.push(request);
    this.#track(
      this.leader.submissions.submit({ items: [request], resend }).then(([result]) => {
        if (result?.outcome?.$case === "submitted") {
          this.acknowledged.add(result.outcome.value.task?.id ?? "");
        }
      }),
    );
  }

  /** Resolves with the operation's outcome, however often it was sent. */
  operate(
    kind: NonNullable<Command["kind"]>,
    request = this.newOperation(),
  ): Promise<OperationResult> {
    this.calls.push({ kind, request });
    const result = this.leader.operations.run(request, kind);
    this.#track(result);
    return result;
  }

  /** Delivers a late duplicate of an earlier call, as from the socket of a frozen process. */
  operateAgain(position: number): void {
    const call = this.calls[position % Math.max(1, this.calls.length)];
    if (call !== undefined) this.operate(call.kind, call.request).catch(ignore);
  }

  cancel(id: string, request = this.newOperation()): void {
    this.operate({ $case: "cancel", value: { taskIds: [id] } }, request).catch(ignore);
  }

  retry(id: string, request = this.newOperation()): void {
    const value = { taskIds: [id], onlyDead: false };
    this.operate({ $case: "retry", value }, request).catch(ignore);
  }

  limit(queue: string, limits: QueueLimits): void {
    this.#track(this.leader.queues.setLimits(this.newOperation(), queue, limits));
  }

  pause(queue: string, paused: boolean): void {
    this.#track(this.leader.queues.pause(this.newOperation(), queue, paused));
  }

  /** The leader's current log time. */
  get logNowMs(): number {
    return this.#logClock.now();
  }

  newOperation(): Operation {
    this.#operationCount += 1;
    return operation(`operation ${this.#operationCount}`, this.logNowMs + OPERATION_LIFETIME_MS);
  }

  /** Reports the outcome of the running task at position `position`, among those on attached nodes. */
  report(position: number, outcome?: TaskReport["outcome"]): void {
    const running = [...this.table.tasks()].filter(
      ({ nodeId }) => this.nodes.get(nodeId)?.attached,
    );
    const one = running[position % Math.max(1, running.length)];
    if (one === undefined) return;
    this.leader.attempts.report(one.nodeId, [
      taskReport(one.assignment.taskId, one.fence, outcome),
    ]);
  }

  /** Commits up to `count` entries. */
  commit(count = 1): void {
    for (let done = 0; done < count; done += 1) {
      const proposal = this.#log.take();
      if (proposal === undefined) return;
      this.#apply({ index: proposal.index, term: 1, batch: proposal.batch }, this.leader);
      proposal.resolve();
    }
  }

  /** Elects a new leader. The first `committedCount` in-flight proposals commit, and the rest are lost. */
  async changeLeader(committedCount: number): Promise<void> {
    const old = this.leader;
    const inFlight = this.#log.proposed.splice(0);
    await Promise.all([old.close(), vi.advanceTimersByTimeAsync(1_000)]);
    inFlight.forEach(({ index, batch, reject }, position) => {
      if (position < committedCount) this.#apply({ index, term: 1, batch });
      reject(new Error("leadership was lost"));
    });
    this.#log = new ManualLog(this.entries.length + 1);
    this.leader = this.#elect();
    for (const [nodeId, { concurrency, attached }] of this.nodes) {
      if (attached) this.attach(nodeId, concurrency);
    }
  }

  /** Steps the leader's clock, but not those of the other nodes. */
  stepClock(byMs: number): void {
    this.clocks.stepWallClock(byMs);
    this.#clockOffsetMs += byMs;
  }

  async advance(ms: number): Promise<void> {
    this.clocks.advance(ms);
    this.#reportPeerClocks();
    for (const [nodeId, { attached }] of this.nodes) if (attached) this.grant(nodeId);
    await vi.advanceTimersByTimeAsync(ms);
    await turns(2);
  }

  /** Commits entries and lets Redis respond until the leader has nothing left to do. No time passes. */
  async quiesce(): Promise<void> {
    for (let before = -1; before !== this.entries.length + this.redis.calls;) {
      before = this.entries.length + this.redis.calls;
      await turns(6);
      this.commit(10);
    }
  }

  /** With Redis healthy, a runnable task and a free slot for it must not coexist for long. No task finishes meanwhile. */
  async checkNoIdleSlot(): Promise<void> {
    this.#healRedis();
    await this.quiesce();
    let waiting = this.#startable();
    for (let round = 0; round < 6 && waiting.length > 0; round += 1) {
      await this.advance(250);
      await this.quiesce();
      const stillStartable = this.#startable();
      waiting = waiting.filter((id) => stillStartable.includes(id));
    }
    for (const id of waiting) this.violations.push(`${id} waits although a slot is free`);
  }

  #startable(): string[] {
    const freeWorkers = [...this.leader.workers.all()].filter(
      ({ id, hello }) =>
        this.nodes.get(id)?.attached === true && this.table.countOfNode(id) < hello.concurrency,
    );
    return this.model
      .allPending()
      .filter((task) => this.#limitsChecker.allows(task, this.logNowMs))
      .filter(({ type, requires }) =>
        freeWorkers.some(
          ({ hello }) =>
            hello.types.includes(type) && requires.every((label) => hello.labels.includes(label)),
        ),
      )
      .map(({ id }) => id);
  }

  /** Checks that the leader's slot counts are within their limits. */
  checkSlots(): void {
    for (const { id, running, hello } of this.leader.workers.all()) {
      if (running < 0 || running > hello.concurrency + this.prefetch)
        this.violations.push(`${id} holds ${running}`);
      if (this.table.busySlotsOf(id) > hello.concurrency)
        this.violations.push(`${id} runs more tasks than it has slots`);
    }
  }

  /** Heals all faults, attaches every worker and completes all tasks. */
  async settle(): Promise<void> {
    this.#healRedis();
    for (const [nodeId, { concurrency }] of this.nodes) this.attach(nodeId, concurrency);
    const isSettled = (): boolean =>
      this.#log.proposed.length === 0 &&
      this.#pendingCalls === 0 &&
      [...this.model.tasks.values()].every(({ status }) => FINISHED.has(status));
    for (let round = 0; round < 400; round += 1) {
      // Repeated because a deposed leader may have lost the command. Limits stay, since they never block a task
      // permanently.
      if (round < 3) for (const queue of QUEUES) this.pause(queue, false);
      await turns(3);
      this.commit(10);
      while (this.table.size > 0 && round % 2 === 0) {
        const before = this.#log.proposed.length;
        for (let position = 0; position < this.table.size; position += 1) this.report(position);
        await turns(1);
        if (this.#log.proposed.length === before) break;
        this.commit(10);
      }
      await this.advance(round < 20 ? 20 : 2_000);
      if (isSettled()) break;
    }
    await turns(4);
  }

  async close(): Promise<void> {
    await Promise.all([this.leader.close(), vi.advanceTimersByTimeAsync(1_000)]);
    this.#log.failAll();
    for (let turn = 0; turn < 100 && this.#pendingCalls > 0; turn += 1) await turns(1);
    expect(this.#pendingCalls).toBe(0);
    expect(vi.getTimerCount()).toBe(0);
  }

  #healRedis(): void {
    this.redis.down = false;
    this.redis.responsesToLose = 0;
    this.redis.staleReadIndex = undefined;
  }

  #track(call: Promise<unknown>): void {
    this.#pendingCalls += 1;
    const onSettled = (): void => void (this.#pendingCalls -= 1);
    call.then(onSettled, onSettled);
  }

  #apply(entry: CommittedEntry, leader?: QueueLeader): void {
    this.entries.push(entry);
    this.#checkTimestamp(entry.batch?.atMs);
    const { contradictions, duplicates } = this.model.apply(entry);
    for (const { id, reason } of contradictions) this.violations.push(`assigned ${id}: ${reason}`);
    for (const { id, existingId } of duplicates) {
      const isUnique = this.requests.some(
        (request) => request.id === id && request.uniqueKey !== "",
      );
      if (!isUnique) this.violations.push(`submitted twice: ${id}, as ${existingId}`);
    }
    const { atMs, commands } = entry.batch ?? { atMs: 0, commands: [] };
    const begin = (one: OperateCommand): boolean => this.operations.begin(one, entry.index, atMs);
    const changes = [...stepsOf({ atMs, commands }, begin)].flatMap(({ batch, operationId }) => {
      const respond = pendingResponse({ queues: this.queues, schedules: this.#schedules }, batch);
      this.queues.apply(batch);
      if (operationId !== undefined && respond !== undefined) {
        this.operations.recordResponse(operationId, respond());
      }
      const applied = this.table.apply(entry.index, batch, this.version);
      this.aborted?.apply(entry.index, batch, applied, this.version);
      this.violations.push(...this.#limitsChecker.violations(batch));
      return applied;
    });
    for (const change of changes) {
      if (change.kind === "submitted") this.#definitions.add([change.task]);
      this.#checkLease(change);
      if (change.kind === "assigned" && isPrefetched(change.running))
        this.#checkPrefetch(change.running);
    }
    leader?.committed(changes);
  }

  /** No leader releases a task while its worker can still believe that it holds the lease. */
  #checkLease(change: QueueChange): void {
    if (change.kind !== "assigned" && change.kind !== "released") return;
    const { nodeId, assignment, fence } = change.running;
    const key = `${assignment.taskId} ${fence}`;
    if (change.kind === "assigned") this.#ownedUntilMs.set(key, this.#leaseEndMs.get(nodeId) ?? 0);
    else if (
      change.release.cause === LEASE_EXPIRED &&
      this.clocks.monotonicMs() < (this.#ownedUntilMs.get(key) ?? 0)
    ) {
      this.violations.push(`released ${key} within the lease of ${nodeId}`);
    }
  }

  #checkPrefetch({ assignment: { taskId, queue, losses, lapses } }: RunningTask): void {
    this.prefetched.push(taskId);
    const { concurrency, rate, perKey } = this.queues.limitsOf(queue);
    const isLimited = concurrency > 0 || rate !== undefined || perKey?.rate !== undefined;
    if (isLimited || this.queues.isPaused(queue) || losses + lapses > 0)
      this.violations.push(`prefetched ${taskId}`);
  }

  /** Checks that timestamps never decrease and are never ahead of real time. */
  #checkTimestamp(atMs: number | undefined): void {
    if (atMs === undefined) return;
    if (atMs < this.#lastTimestampMs)
      this.violations.push(`stamped ${this.#lastTimestampMs}, then ${atMs}`);
    const realMs = this.clocks.wallMs() - this.#clockOffsetMs;
    if (atMs > realMs) this.violations.push(`stamped ${atMs - realMs} ms ahead of real time`);
    this.#lastTimestampMs = atMs;
    this.#logClock.recordTimestamp(atMs);
  }

  #reportPeerClocks(): void {
    const wallMs = this.clocks.wallMs() - this.#clockOffsetMs;
    for (const peer of ["n1", "n2"])
      this.#logClock.recordPeerSample(peer, { wallMs, roundTripMs: 0 });
  }

  #elect(): QueueLeader {
    this.#reportPeerClocks();
    this.#logClock.stopLeading();
    this.#logClock.startLeading();
    // The first entry of a term is a noop.
    const emptyBatch = { atMs: 0, commands: [] };
    const noop = this.#log.propose(CommandBatch.encode(emptyBatch).finish(), emptyBatch);
    if (noop.kind === "accepted") noop.committed.catch(() => undefined);
    this.#log.take()?.resolve();
    const startIndex = this.entries.length + 1;
    this.#apply({ index: startIndex, term: 1, batch: undefined });
    const log = this.#log;
    const doNothing = (): void => undefined;
    const leader = new QueueLeader({
      settings: {
        leaseMs: LEASE_MS,
        longLeaseMs: LONG_LEASE_MS,
        handoverMs: HANDOVER_MS,
        losses: { maxLosses: 100, maxLapses: 100, delayMs: 20, maxDelayMs: 100 },
        agingMs: 200,
        balancer: { policy: "least-loaded", weights: new Map(), affinity: new Map() },
        acceptUnknownTypes: true,
        maxUnappliedBytes: 10_000_000,
        retention: { completed: RETENTION, dead: RETENTION, cancelled: RETENTION },
        defaults: { maxAttempts: 3, backoff: BACKOFF, maxDataBytes: 1_000 },
        ...this.settings,
      },
      startIndex,
      log,
      committedLog: {
        firstIndex: () => 1,
        appliedIndex: () => this.entries.length,
        read: (from) => this.entries.slice(from - 1, from + 2),
      },
      applier: this.redis,
      reader: this.redis,
      table: this.table,
      aborted: this.aborted,
      schedules: this.#schedules,
      queues: this.queues,
      operations: this.operations,
      definitions: this.#definitions,
      now: () => this.#logClock.now(),
      monotonicMs: () => this.clocks.monotonicMs(),
      version: () => this.version,
      pendingLimits: LIMITS,
      backlogReadLimit: READ_LIMIT,
      random: () => 0.5,
      toRejection: () => ({ outcome: undefined }),
      logger: { info: doNothing, warn: doNothing, error: doNothing },
      onLost: doNothing,
    });
    leader.start();
    return leader;
  }
}

/** Ignores the rejection of a call that nobody awaits. */
function ignore(): void {}
