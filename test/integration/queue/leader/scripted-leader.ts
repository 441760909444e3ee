// Runs a QueueLeader against a real Redis, with fake timers. The test decides when entries commit, and the reference
// model of the simulation checks them.
import { randomUUID } from "node:crypto";
import { Redis } from "ioredis";
import { afterAll, beforeAll, expect, vi } from "vitest";
import {
  type Command,
  CommandBatch,
  type OperateCommand,
} from "../../../../src/gen/mesh/v1/command.js";
import type { Operation } from "../../../../src/gen/mesh/v1/operation.js";
import type { QueueLimits } from "../../../../src/gen/mesh/v1/queue.js";
import { TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import {
  LEASE_EXPIRED,
  type QueueChange,
  isPrefetched,
  type RunningTask,
} from "../../../../src/contract/worker-protocol.js";
import type { AbortedAttempts } from "../../../../src/queue/state/aborted-attempts.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import type { OperationResult } from "../../../../src/queue/leader/requests/operations.js";
import { pendingResponse, stepsOf } from "../../../../src/queue/state/operation-steps.js";
import { OperationTable } from "../../../../src/queue/state/operation-table.js";
import { QueueTable } from "../../../../src/queue/state/queue-table.js";
import { DefinitionCache } from "../../../../src/queue/state/definition-cache.js";
import { ScheduleTable } from "../../../../src/queue/state/schedule-table.js";
import { QueueLeader, type LeaderSettings } from "../../../../src/queue/leader/leader.js";
import type { CommittedEntry } from "../../../../src/queue/state/committed-entry.js";
import { FakeClocks } from "../../../support/fake-clocks.js";
import {
  BACKOFF,
  ManualLog,
  NOW_MS,
  operation,
  taskReport,
  turns,
  workerHello,
} from "../../../support/queue-fixtures.js";
import { RedisApplier } from "../../../../src/queue/redis/apply/applier.js";
import { RedisKeys } from "../../../../src/queue/redis/keys.js";
import { TaskReader } from "../../../../src/queue/redis/reader.js";
import { Model } from "../../../simulation/queue/model/model.js";
import { RedisServer } from "../../../support/redis-server.js";

export const LEASE_MS = 1_000;
export const LONG_LEASE_MS = 10_000;
const HANDOVER_MS = 500;
const OPERATION_LIFETIME_MS = 120_000;
const LIMITS = { maxTasks: 6, minLineCapacity: 3, lowWater: 2, maxLines: 4 };
const READ_LIMIT = 3;
const RETENTION = { maxAgeMs: 86_400_000, maxCount: 10_000 };

/** These tests neither remove tasks, wait for descendants nor send conditional transactions. */
const NO_CHOICES = {
  isRemoved: () => false,
  isSuspended: () => true,
  alertsOf: () => [],
  isApplied: () => true,
};

let server: RedisServer;
let redis: Redis;

/** Call at the top of a test file. Starts the Redis that its leaders share. */
export function withRedis(): void {
  beforeAll(async () => {
    server = await RedisServer.start();
    redis = new Redis(server.url);
    await redis.ping();
  });
  afterAll(async () => {
    redis.disconnect();
    await server.stop();
  });
}

export class ScriptedLeader {
  readonly model = new Model(RETENTION.maxAgeMs);
  readonly #keys = new RedisKeys(randomUUID());
  readonly reader = new TaskReader({ redis, keys: this.#keys });
  readonly table = new AssignmentTable();
  readonly queues = new QueueTable();
  readonly operations = new OperationTable();
  readonly #schedules = new ScheduleTable();
  #operationCount = 0;
  readonly entries: CommittedEntry[] = [];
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
  leader: QueueLeader;
  #log: ManualLog;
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

  submit(request: SubmitTaskRequest): void {
    this.#track(this.leader.submissions.submit({ items: [request], resend: false }));
  }

  /** Resolves with the operation's outcome, however often it was sent. */
  operate(
    kind: NonNullable<Command["kind"]>,
    request = this.newOperation(),
  ): Promise<OperationResult> {
    const result = this.leader.operations.run(request, kind);
    this.#track(result);
    return result;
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
    return this.clocks.wallMs();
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

  /** The task's status in Redis, such as "pending". */
  async storedStatus(id: string): Promise<string | undefined> {
    const task = await this.reader.getTask(id);
    return task && TaskStatus[task.status].toLowerCase();
  }

  /** Unlike `reader`, this takes one round trip, so it cannot see a write that is sent after the call. */
  async isStored(id: string): Promise<boolean> {
    return (await redis.exists(this.#keys.task(id))) === 1;
  }

  async wipeRedis(): Promise<void> {
    await redis.flushall();
  }

  async advance(ms: number): Promise<void> {
    this.clocks.advance(ms);
    for (const [nodeId, { attached }] of this.nodes) if (attached) this.grant(nodeId);
    await vi.advanceTimersByTimeAsync(ms);
    await waitForRedis();
  }

  /** Commits entries and lets Redis respond until the leader has nothing left to do. No time passes. */
  async quiesce(): Promise<void> {
    await waitForRedis();
    while (this.#log.proposed.length > 0) {
      this.commit(10);
      await waitForRedis();
    }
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

  async close(): Promise<void> {
    await Promise.all([this.leader.close(), vi.advanceTimersByTimeAsync(1_000)]);
    this.#log.failAll();
    await waitForRedis();
    for (let turn = 0; turn < 100 && this.#pendingCalls > 0; turn += 1) await turns(1);
    expect(this.#pendingCalls).toBe(0);
    expect(vi.getTimerCount()).toBe(0);
  }

  #track(call: Promise<unknown>): void {
    this.#pendingCalls += 1;
    const onSettled = (): void => void (this.#pendingCalls -= 1);
    call.then(onSettled, onSettled);
  }

  #apply(entry: CommittedEntry, leader?: QueueLeader): void {
    this.entries.push(entry);
    if (entry.batch !== undefined) this.model.apply(entry.index, entry.batch, NO_CHOICES);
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

  #elect(): QueueLeader {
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
        sizeBytes: () => 0,
        read: (from) => this.entries.slice(from - 1, from + 2),
      },
      applier: new RedisApplier({ redis, keys: this.#keys }),
      reader: this.reader,
      table: this.table,
      aborted: this.aborted,
      schedules: this.#schedules,
      queues: this.queues,
      operations: this.operations,
      definitions: this.#definitions,
      now: () => this.clocks.wallMs(),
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

/** Resolves once the leader has handled every reply, and has sent no further call. */
async function waitForRedis(): Promise<void> {
  for (let idleTurns = 0; idleTurns < 6; idleTurns += 1) {
    await turns(1);
    if (redis.commandQueue.length === 0) continue;
    await redis.ping();
    idleTurns = 0;
  }
}
