// The queue's leader for one Raft term. It repeats this cycle:
//
// 1. The request handlers and the supervisor turn client calls and worker reports into commands.
// 2. The scheduler proposes the waiting commands and new assignments as one log entry (`#propose`).
// 3. Raft commits the entry, and the node applies it to the replicated tables (`committed`).
// 4. The Redis pipeline applies it to Redis, which reports the outcome (verdicts.ts).
//
// components.ts defines these four groups and shows what each component depends on. The folders `changes` and
// `attention` build on the leader, and outlast its term.
import { repeat, type StopRepeating } from "../../platform/timers/repeat.js";
import { notLeaderError } from "../../contract/errors.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import type { Command } from "../../gen/mesh/v1/command.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import { configuredChanges } from "../controls/queue-controls.js";
import { deferralMsOf } from "../state/deferral.js";
import type { WaitReasons } from "../why/wait-reasons.js";
import { CoalescingTrigger } from "./scheduler/coalescing-trigger.js";
import {
  createRedisPipeline,
  createRequestHandlers,
  createScheduler,
  createSupervisor,
  createWaitReasons,
  type RedisPipeline,
  type RequestHandlers,
  type Scheduler,
  type Supervisor,
} from "./components.js";
import type { DeadLetterEviction } from "./redis-pipeline/retention.js";
import { type LeaderParts, type ResolvedLeaderParts, withDefaults } from "./leader-parts.js";
import type { SyncState } from "./redis-pipeline/redis-sync.js";
import type { AttachedWorker } from "./scheduler/worker-directory.js";
import { WorkerRoster } from "./supervisor/worker-roster.js";

/** Interval of the periodic checks, such as for expired leases. */
const SWEEP_INTERVAL_MS = 100;

export type { LeaderParts, LeaderSettings } from "./leader-parts.js";

export class QueueLeader {
  // The components that the node calls directly.
  readonly workers: Scheduler["workers"];
  readonly roster: WorkerRoster;
  readonly types: RequestHandlers["types"];
  readonly holds: Scheduler["holds"];
  readonly gates: Pick<Scheduler["gates"], "runningOfKey" | "limitUsageOf">;
  readonly placements: Scheduler["placements"];
  readonly flowControl: RequestHandlers["flowControl"];
  readonly submissions: RequestHandlers["submissions"];
  readonly operations: RequestHandlers["operations"];
  readonly steps: RequestHandlers["steps"];
  readonly variables: RequestHandlers["variables"];
  readonly transactions: RequestHandlers["transactions"];
  readonly queues: RequestHandlers["queues"];
  readonly limits: RequestHandlers["limits"];
  readonly schedules: RequestHandlers["schedules"];
  readonly attempts: Supervisor["attempts"];
  readonly recall: Supervisor["recall"];
  readonly waitReasons: WaitReasons;

  readonly #parts: ResolvedLeaderParts;
  readonly #scheduler: Scheduler;
  readonly #redis: RedisPipeline;
  readonly #handlers: RequestHandlers;
  readonly #supervisor: Supervisor;
  /** Redis is written last, after callers have their responses and the commit notices are sent. */
  readonly #applyTrigger = new CoalescingTrigger(() => this.#redis.sync.wake());
  /** How long the write to Redis may wait, by the index of an uncommitted entry. */
  readonly #deferrable = new Map<number, number>();
  #stopSweeping: StopRepeating | undefined;
  #closed = false;

  constructor(parts: LeaderParts) {
    this.#parts = withDefaults(parts);
    this.#scheduler = createScheduler(this.#parts, () => this.#propose());
    this.#redis = createRedisPipeline(this.#parts, this.#scheduler, {
      onApplied: () => this.flowControl.releaseHeld(),
    });
    this.#handlers = createRequestHandlers(this.#parts, this.#scheduler, this.#redis);
    this.#supervisor = createSupervisor(this.#parts, this.#scheduler, this.#handlers);

    this.workers = this.#scheduler.workers;
    this.roster = new WorkerRoster({ ...this.#parts, ...this.#scheduler });
    this.types = this.#handlers.types;
    this.gates = this.#scheduler.gates;
    this.holds = this.#scheduler.holds;
    this.holds.inherit(parts.aborted?.toSnapshot() ?? [], parts.now());
    this.placements = this.#scheduler.placements;
    this.flowControl = this.#handlers.flowControl;
    this.submissions = this.#handlers.submissions;
    this.operations = this.#handlers.operations;
    this.steps = this.#handlers.steps;
    this.variables = this.#handlers.variables;
    this.transactions = this.#handlers.transactions;
    this.queues = this.#handlers.queues;
    this.limits = this.#handlers.limits;
    this.schedules = this.#handlers.schedules;
    this.attempts = this.#supervisor.attempts;
    this.recall = this.#supervisor.recall;
    this.waitReasons = createWaitReasons(this.#parts, this.#scheduler, this.#redis);
  }

  start(): void {
    this.#redis.sync.start();
    this.#redis.memory.start();
    this.#redis.retention.start();
    this.schedules.start();
    this.#proposeConfiguredLimits();
    this.#stopSweeping = repeat(() => this.#sweep(), SWEEP_INTERVAL_MS);
  }

  // Proposing, committing and applying entries

  /** Adds a command to the next entry. Resolves with its committed index. */
  command(kind: NonNullable<Command["kind"]>): Promise<number> {
    return this.#scheduler.proposer.command(kind);
  }

  #propose(): void {
    const { deadlines, backlog, sync } = this.#redis;
    const entry = this.#scheduler.proposer.propose();
    if (entry !== undefined) {
      deadlines.trackEntry(entry);
      this.steps.trackEntry(entry);
      this.submissions.atomicBatches.trackEntry(entry.commands);
      if (entry.isDeferrable) this.#deferrable.set(entry.index, deferralMsOf(entry.commands));
    } else if (backlog.needsRead) {
      // A scheduling round that found only blocked keys has freed memory for others.
      sync.requestRead();
    }
  }

  /** Called after a committed entry is applied to the table. */
  committed(changes: readonly QueueChange[]): void {
    const index = this.#parts.committedLog.appliedIndex();
    this.#scheduler.speculativeState.committed(changes);
    this.#scheduler.credit.committed(changes);
    this.recall.committed(changes);
    this.holds.committed(changes, index);
    this.#handlers.reserve.committed(changes);
    this.attempts.committed();
    const deferralMs = this.#deferrable.get(index);
    this.#deferrable.delete(index);
    // The microtask delays the Redis write until the commit notices of this event loop iteration are sent.
    if (deferralMs !== undefined && !changes.some(this.#assigneeNeedsRedis))
      this.#redis.sync.defer(deferralMs);
    else queueMicrotask(() => this.#applyTrigger.request());
  }

  /** See definition-queue.ts. */
  readonly #assigneeNeedsRedis = (change: QueueChange): boolean => {
    if (change.kind !== "assigned") return false;
    const { taskId, sequence, mutable, place } = change.running.assignment;
    return (
      mutable === true ||
      (place !== undefined && this.#parts.definitions.listed.get(taskId, sequence) === undefined)
    );
  };

  // Workers

  attach(hello: WorkerHello): AttachedWorker {
    const { logger, monotonicMs } = this.#parts;
    const { speculativeState, proposalTrigger } = this.#scheduler;
    const { types, typeRecorder, declarations } = this.#handlers;
    const { nodeId, concurrency } = hello;
    // A worker repeats its hello whenever something changes, for example when it starts to drain.
    const isNew = this.workers.get(nodeId)?.connected !== true;
    const previous = isNew ? undefined : this.workers.get(nodeId)?.hello;
    const worker = this.workers.attach(hello, speculativeState.runningOn(nodeId), monotonicMs());
    if (isNew) logger.info({ worker: nodeId, concurrency }, "worker attached");
    this.#recordShutdown(worker);
    this.roster.track(worker);
    typeRecorder?.record(hello);
    declarations.attach(worker, previous);
    this.workers.retireExamples((type) => typeRecorder?.isExternal(type) === true);
    types.onWorkerAttached();
    proposalTrigger.request();
    return worker;
  }

  /**
   * Logs that a worker is shutting down. If it is killed before its tasks finish, a later leader must not count
   * that as a loss for those tasks.
   */
  #recordShutdown({ id: nodeId, hello, draining, running }: AttachedWorker): void {
    const { drains } = this.#parts;
    if (!draining || running === 0 || !isExternalWorker(nodeId)) return;
    const { startedAtMs } = hello;
    if (drains?.isDrained(nodeId, startedAtMs)) return;
    // A failure is harmless, because the worker repeats its hello to the next leader.
    this.command({ $case: "drainNode", value: { nodeId, startedAtMs } }).catch(() => undefined);
  }

  /** Renews the worker's lease, and returns its length. */
  grantLease(nodeId: string): number {
    const leaseMs = this.attempts.grantableLeaseMs(nodeId);
    if (this.workers.get(nodeId)?.leased !== true) this.#scheduler.proposalTrigger.request();
    this.workers.recordGrant(nodeId, this.#parts.monotonicMs(), leaseMs);
    return leaseMs;
  }

  /**
   * Stops assigning work to the node's process that started at `startedAtMs`. 0 means any process that has run
   * until now. Resolves on commit.
   */
  async drain(
    operation: Operation | undefined,
    nodeId: string,
    startedAtMs: number,
  ): Promise<void> {
    const value = { nodeId, startedAtMs };
    const { isFirst } = await this.operations.run(operation, { $case: "drainNode", value });
    if (isFirst) this.workers.drain(nodeId);
  }

  detach(nodeId: string): void {
    const { types, typeRecorder, declarations } = this.#handlers;
    const worker = this.workers.get(nodeId);
    // Record the worker's types again, because they may have been evicted while it was connected.
    if (worker !== undefined) typeRecorder?.record(worker.hello);
    this.workers.detach(nodeId);
    if (worker !== undefined) declarations.detach(worker.hello);
    types.onWorkerDetached();
  }

  // Redis

  get deadLetterEviction(): DeadLetterEviction | undefined {
    return this.#redis.retention.eviction;
  }

  get redisState(): SyncState {
    const { state } = this.#redis.progress;
    const reason = this.#redis.memory.fullReason;
    if (state.kind !== "in-sync" || reason === undefined) return state;
    const blocked = "; running tasks have also used up their reserve, and are waiting for memory";
    return {
      kind: "waiting",
      reason: this.#handlers.reserve.isExhausted ? reason + blocked : reason,
    };
  }

  /** Writes deferred entries to Redis now, because a read waits for them. */
  applyDeferred(): void {
    this.#redis.sync.wake();
  }

  /** Retries Redis immediately after a reconnect. */
  redisConnected(): void {
    this.#redis.sync.retryNow();
  }

  // Background work

  #sweep(): void {
    this.#releaseExpiredLeases();
    this.roster.sweep();
    this.recall.sweep();
    this.holds.sweep();
    this.flowControl.sweep();
    // Scans and listings become due without a log entry.
    if (this.#redis.backlog.needsRead) this.#redis.sync.requestRead();
  }

  #releaseExpiredLeases(): void {
    const { mayReleaseTasks, monotonicMs, slackMs } = this.#parts;
    if (mayReleaseTasks?.() === false) return;
    this.attempts.releaseLost(monotonicMs(), slackMs?.());
    this.#scheduler.proposalTrigger.request();
  }

  /** Proposes the queue limits of the configuration file. */
  #proposeConfiguredLimits(): void {
    const { queues, settings } = this.#parts;
    for (const value of configuredChanges(queues, settings.queues ?? new Map())) {
      // If this fails, the next leader proposes it again.
      this.command({ $case: "configureQueue", value }).catch(() => undefined);
    }
  }

  // Shutdown

  /** Stops the timers, rejects waiting calls and stops writing to Redis. */
  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#stopSweeping?.();
    this.#scheduler.proposalTrigger.stop();
    this.#applyTrigger.stop();
    this.#scheduler.promotions.stop();
    this.#redis.memory.stop();
    this.#redis.retention.stop();
    this.#redis.dependencies.stop();
    this.#redis.deadlines.stop();
    this.schedules.stop();

    this.#handlers.types.close();
    this.recall.close();
    this.#redis.progress.close();
    this.flowControl.close();
    this.#scheduler.proposer.close(notLeaderError());
    await this.#redis.sync.stop();
  }
}
