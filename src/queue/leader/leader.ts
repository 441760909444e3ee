// The queue's leader. It wires together the proposer, the backlog, worker leases and Redis sync for one term,
// and shuts them down when the term ends.
import type { ApplyOutcome } from "../redis/apply/apply-outcome.js";
import type { Command } from "../../gen/mesh/v1/command.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import {
  SPOKEN_VERSION,
  PREFETCH_SINCE,
  SHUTDOWNS_SINCE,
  START_PERMITS_SINCE,
} from "../state/mesh-version.js";
import { Admission } from "./admission.js";
import { Affinity } from "./affinity.js";
import { Backlog } from "./backlog.js";
import { createPolicy } from "../balancing/policies.js";
import { configuredChanges, QueueControls } from "../controls/queue-controls.js";
import { QueueGates } from "../controls/queue-gates.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import { noLongerLeading } from "../../contract/errors.js";
import { Dependents } from "./dependents.js";
import { CountedLog } from "./counted-log.js";
import { EndOfTurn } from "./end-of-turn.js";
import { SpeculativeState } from "./speculative-state.js";
import { Intake } from "./intake.js";
import { KnownTypes, TypeRecorder } from "./known-types.js";
import type { LeaderParts } from "./leader-parts.js";
import { EntryProposer } from "./entry-proposer.js";
import { MemoryMonitor } from "./memory-monitor.js";
import { Operations } from "./operations.js";
import { PendingSet } from "../pending/pending-set.js";
import { PromotionClock } from "./promotion-clock.js";
import { RedisProgress } from "./redis-progress.js";
import { RedisSync, type SyncState } from "./redis-sync.js";
import { Retention } from "./retention.js";
import { RunningAttempts } from "./running-attempts.js";
import { Schedules } from "../schedules/schedules.js";
import { Submissions } from "./submissions.js";
import { WaitReasons } from "../why/wait-reasons.js";
import { Placements } from "../why/placements.js";
import { type AttachedWorker, WorkerDirectory } from "./worker-directory.js";
import { PrefetchCredit } from "./prefetch-credit.js";
import { KeyHolds } from "./key-holds.js";
import { TaskRecall } from "./task-recall.js";
import { VariableWriter } from "./variable-writer.js";
import { StepRecorder } from "./step-recorder.js";
import { SuspensionRecoverer } from "./suspension-recoverer.js";
import { ResumableSuspensions } from "../state/resumable-suspensions.js";

/** Interval of the periodic checks, such as for expired leases. */
const SWEEP_MS = 100;

export type { LeaderLogger, LeaderParts, LeaderReader, LeaderSettings } from "./leader-parts.js";

export class QueueLeader {
  readonly #parts: LeaderParts;
  readonly workers: WorkerDirectory;
  readonly schedules: Schedules;
  readonly queues: QueueControls;
  readonly attempts: RunningAttempts;
  readonly submissions: Submissions;
  readonly intake: Intake;
  readonly operations: Operations;
  readonly steps: StepRecorder;
  readonly variables: VariableWriter;
  readonly placements = new Placements();
  readonly waitReasons: WaitReasons;
  readonly recall: TaskRecall;
  readonly holds: KeyHolds;
  readonly #credit: PrefetchCredit;
  readonly #monotonicMs: () => number;
  readonly #types: KnownTypes;
  readonly #recorder: TypeRecorder | undefined;
  readonly #backlog: Backlog;
  readonly #turn = new EndOfTurn(() => this.#propose());
  /** Redis is written last, after callers have their responses and the commit notices are sent. */
  readonly #redisTurn = new EndOfTurn(() => this.#sync.wake());
  /** Indexes of the uncommitted entries whose write to Redis may wait. */
  readonly #deferrable = new Set<number>();
  readonly #promotions: PromotionClock;
  readonly #speculativeState: SpeculativeState;
  readonly #proposer: EntryProposer;
  readonly #dependents: Dependents;
  readonly #retention: Retention;
  readonly #memory: MemoryMonitor;
  readonly #progress: RedisProgress;
  readonly #sync: RedisSync;
  readonly #recoverer: SuspensionRecoverer;
  #sweep: NodeJS.Timeout | undefined;
  #closed = false;
  /** The mesh version at which the configured limits were last proposed. Per-key limits wait for theirs. */
  #configuredVersion: number | undefined;

  constructor(parts: LeaderParts) {
    this.#parts = parts;
    const { settings, now, table, reader, committedLog, slackMs } = parts;
    this.#monotonicMs = parts.monotonicMs ?? (() => performance.now());
    const { leaseMs, handoverMs, maxUnappliedBytes } = settings;
    const workers = new WorkerDirectory(leaseMs, this.#monotonicMs(), handoverMs, parts.drains);
    const gates = new QueueGates(parts.queues, table.all());
    const policy = createPolicy(settings.balancer, parts.random);
    const pending = createPendingSet(parts, gates, workers);
    const log = new CountedLog(parts.log);
    const turn = this.#turn;
    const promotions = new PromotionClock(now, () => turn.request());
    const holds = (this.holds = createHolds(gates, workers, pending, turn, this.#monotonicMs));
    const speculativeState = new SpeculativeState({
      ...{ table, workers, gates, pending, promotions, holds },
      operations: parts.operations,
    });
    const credit = (this.#credit = createCredit(parts, gates));
    const { suspensions = new ResumableSuspensions(table) } = parts;
    const state = { speculativeState, pending, promotions, turn, now };
    const affinity = new Affinity({ ...state, suspensions, workers });
    const placing = { workers, policy, credit, affinity, placements: this.placements };
    const proposer = new EntryProposer({
      ...{ ...state, ...placing, log },
      onLost: parts.onLost,
      seals: parts.seals,
      version: parts.version,
    });
    const backlog = new Backlog({ ...state, reader, readLimit: parts.backlogReadLimit });
    const dependents = new Dependents({ now, reader, table, proposer, promotions, slackMs });
    const memory = new MemoryMonitor(reader, log);
    const retention = new Retention({
      ...{ now, reader, proposer, memory },
      settings: settings.retention,
      queues: parts.queues,
      version: parts.version,
    });
    const progress = new RedisProgress({
      ...parts,
      ...{ ...state, log, backlog, dependents, retention, memory, affinity, proposer },
      onApplied: () => this.intake.releaseHeld(),
      onAwaited: () => this.#sync.wake(),
      onOutcome: (outcome) => this.#learn(outcome),
    });
    this.#recorder = createRecorder(parts, proposer);
    const known = { remembered: this.#recorder, acceptUnknown: settings.acceptUnknownTypes };
    const types = new KnownTypes({ ...known, workers, monotonicMs: this.#monotonicMs });
    const admission = new Admission({
      ...{ log, proposer, speculativeState, memory, maxUnappliedBytes },
      operations: parts.operations,
    });
    const operations = new Operations({ table: parts.operations, proposer, admission, now });
    const intake = (this.intake = createIntake(parts, log, progress, this.#monotonicMs));
    this.submissions = new Submissions({
      ...parts,
      ...{ admission, intake, proposer, types, speculativeState, progress },
      decisions: dependents.decisions,
      defaults: settings.defaults,
    });
    this.steps = new StepRecorder({ ...parts, proposer, progress, admission, intake });
    this.variables = new VariableWriter({ proposer, progress, admission, intake });
    this.#recoverer = createRecoverer(parts, suspensions, workers, this.steps);
    this.#sync = new RedisSync(committedLog, parts.applier, progress, parts.snapshots);
    this.attempts = new RunningAttempts({ ...parts, workers, proposer, credit });
    this.recall = createRecall(parts, gates, workers, this.#monotonicMs);
    this.waitReasons = new WaitReasons({
      ...{ gates, policy, workers, now },
      isInMemory: (id) => pending.get(id) !== undefined,
      claimedAt: (id) => speculativeState.claimedAt(id),
      redis: () => ({ state: progress.state, isRead: backlog.open }),
    });
    this.queues = new QueueControls(parts.queues, operations, parts.version);
    this.schedules = createSchedules(parts, proposer, operations, this.submissions, progress);
    this.operations = operations;
    this.workers = workers;
    this.#types = types;
    this.#backlog = backlog;
    this.#promotions = promotions;
    this.#speculativeState = speculativeState;
    this.#proposer = proposer;
    this.#dependents = dependents;
    this.#retention = retention;
    this.#memory = memory;
    this.#progress = progress;
  }

  #learn(outcome: ApplyOutcome): void {
    this.steps.learn(outcome);
    this.variables.learn(outcome);
  }

  start(): void {
    this.#sync.start();
    this.#memory.start();
    this.#retention.start();
    this.schedules.start();
    this.#followConfiguration();
    this.#sweep = setInterval(() => {
      this.#releaseSilent();
      this.recall.sweep();
      this.holds.sweep();
      this.#recoverer.sweep();
      this.intake.sweep();
      // Scans and listings become due without a log entry.
      if (this.#backlog.needsRead) this.#sync.requestRead();
    }, SWEEP_MS);
  }

  /** Rejects waiting calls and stops writing to Redis. */
  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    clearInterval(this.#sweep);
    this.#turn.stop();
    this.#redisTurn.stop();
    this.#promotions.stop();
    this.#memory.stop();
    this.#retention.stop();
    this.#dependents.stop();
    this.schedules.stop();
    this.#types.close();
    this.recall.close();
    this.#progress.close();
    this.intake.close();
    this.#proposer.close(noLongerLeading());
    await this.#sync.stop();
  }

  get redisState(): SyncState {
    const { state } = this.#progress;
    const reason = this.#memory.fullReason;
    return state.kind === "in-step" && reason !== undefined ? { kind: "waiting", reason } : state;
  }

  /** Resolves with the index of the committed command. */
  command(kind: NonNullable<Command["kind"]>): Promise<number> {
    return this.#proposer.command(kind);
  }

  attach(hello: WorkerHello): AttachedWorker {
    const { logger } = this.#parts;
    // A worker repeats its hello whenever something changes, for example when it starts to drain.
    const isNew = this.workers.get(hello.nodeId)?.connected !== true;
    const worker = this.workers.attach(
      hello,
      this.#speculativeState.runningOn(hello.nodeId),
      this.#monotonicMs(),
    );
    if (isNew)
      logger.info({ worker: hello.nodeId, concurrency: hello.concurrency }, "worker attached");
    this.#recordShutdown(worker);
    this.#recorder?.record(hello);
    this.workers.retireExamples((type) => this.#recorder?.isExternal(type) === true);
    this.#types.attached();
    this.#turn.request();
    return worker;
  }

  detach(nodeId: string): void {
    const worker = this.workers.get(nodeId);
    // Its types may have been evicted while it was connected.
    if (worker !== undefined) this.#recorder?.record(worker.hello);
    this.workers.detach(nodeId);
    this.#types.detached();
  }

  /** Renews the worker's lease, and returns its length. */
  granted(nodeId: string): number {
    const leaseMs = this.attempts.grantableLeaseMs(nodeId);
    if (this.workers.get(nodeId)?.leased !== true) this.#turn.request();
    this.workers.granted(nodeId, this.#monotonicMs(), leaseMs);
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

  /** Called after a committed entry is applied to the table. */
  committed(changes: readonly QueueChange[]): void {
    this.#speculativeState.committed(changes);
    this.#credit.committed(changes);
    this.recall.committed(changes);
    this.holds.committed(changes, this.#parts.committedLog.appliedIndex());
    this.#recoverer.committed(changes);
    this.attempts.committed();
    if (this.#configuredVersion !== undefined) this.#followConfiguration();
    this.#recorder?.flush();
    // The microtask puts Redis behind the commit notices of this turn.
    if (this.#deferrable.delete(this.#parts.committedLog.appliedIndex())) this.#sync.defer();
    else queueMicrotask(() => this.#redisTurn.request());
  }

  /** Retries Redis immediately after a reconnect. */
  redisConnected(): void {
    this.#sync.retryNow();
  }

  #propose(): void {
    const proposed = this.#proposer.propose();
    if (proposed !== undefined) {
      this.#dependents.expect(proposed);
      this.steps.expect(proposed);
      if (proposed.isDeferrable) this.#deferrable.add(proposed.index);
    } else if (this.#backlog.needsRead) {
      // A turn that found only blocked keys has made room for others.
      this.#sync.requestRead();
    }
  }

  /** If the worker is killed before its tasks finish, a later leader must not charge them either. */
  #recordShutdown({ id: nodeId, hello, draining, running }: AttachedWorker): void {
    const { drains, version } = this.#parts;
    if (!draining || running === 0 || !isExternalWorker(nodeId)) return;
    const { startedAtMs } = hello;
    if ((version?.() ?? SPOKEN_VERSION) < SHUTDOWNS_SINCE || drains?.holds(nodeId, startedAtMs))
      return;
    // The worker repeats its hello to the next leader.
    this.command({ $case: "drainNode", value: { nodeId, startedAtMs } }).catch(() => undefined);
  }

  #followConfiguration(): void {
    const { queues, settings } = this.#parts;
    const version = this.#parts.version?.() ?? SPOKEN_VERSION;
    if (version === this.#configuredVersion) return;
    this.#configuredVersion = version;
    for (const value of configuredChanges(queues, settings.queues ?? new Map(), version)) {
      // If this fails, the next leader proposes it again.
      this.command({ $case: "configureQueue", value }).catch(() => undefined);
    }
  }

  #releaseSilent(): void {
    if (this.#parts.mayRelease?.() === false) return;
    this.attempts.releaseLost(this.#monotonicMs(), this.#parts.slackMs?.());
    this.#turn.request();
  }
}

function createPendingSet(
  { pendingLimits: limits, settings: { agingMs } }: LeaderParts,
  gate: QueueGates,
  workers: WorkerDirectory,
): PendingSet {
  return new PendingSet({ limits, gate, agingMs, isServed: (need) => workers.serves(need) });
}

function createIntake(
  { now }: LeaderParts,
  log: CountedLog,
  progress: RedisProgress,
  monotonicMs: () => number,
): Intake {
  const redisLagMs = (): number => {
    const atMs = log.oldestUnappliedAtMs;
    return atMs === undefined || progress.state.kind !== "in-step" ? 0 : now() - atMs;
  };
  return new Intake({ monotonicMs, redisLagMs });
}

function createCredit({ settings, version, now }: LeaderParts, gates: QueueGates): PrefetchCredit {
  // A limit of one forbids a second run after a lost worker, which a prefetched task would get.
  const mayRunAgain = Math.min(settings.losses.maxLosses, settings.losses.maxLapses) > 1;
  const isEnabled = (): boolean =>
    settings.prefetch !== false && mayRunAgain && (version?.() ?? SPOKEN_VERSION) >= PREFETCH_SINCE;
  return new PrefetchCredit({ isEnabled, gates, now });
}

function createRecall(
  { table, queues, log, committedLog, settings, version }: LeaderParts,
  gates: QueueGates,
  workers: WorkerDirectory,
  monotonicMs: () => number,
): TaskRecall {
  return new TaskRecall({
    ...{ table, queues, gates, workers, monotonicMs },
    coversAllTasks: () => (version?.() ?? SPOKEN_VERSION) >= START_PERMITS_SINCE,
    appliedIndex: () => committedLog.appliedIndex(),
    startIndex: log.nextIndex() - 1,
    handoverMs: settings.handoverMs,
  });
}

function createHolds(
  gates: QueueGates,
  workers: WorkerDirectory,
  pending: PendingSet,
  turn: EndOfTurn,
  monotonicMs: () => number,
): KeyHolds {
  const onOpened = (queue: string, key: string): void => {
    pending.unblock(queue, key);
    turn.request();
  };
  return new KeyHolds({ gates, workers, onOpened, monotonicMs });
}

function createSchedules(
  { schedules: table, now, traceOf, version = () => SPOKEN_VERSION }: LeaderParts,
  proposer: EntryProposer,
  operations: Operations,
  templates: Submissions,
  { occurrences }: RedisProgress,
): Schedules {
  return new Schedules({
    table,
    now,
    proposer,
    operations,
    templates,
    occurrences,
    version,
    traceOf,
  });
}

function createRecoverer(
  { now, slackMs, previousTermEndMs = 0 }: LeaderParts,
  suspensions: ResumableSuspensions,
  workers: WorkerDirectory,
  steps: StepRecorder,
): SuspensionRecoverer {
  const wake: StepRecorder["wake"] = (runs) => steps.wake(runs);
  return new SuspensionRecoverer({ suspensions, workers, wake, previousTermEndMs, now, slackMs });
}

function createRecorder(parts: LeaderParts, proposer: EntryProposer): TypeRecorder | undefined {
  if (parts.types === undefined) return undefined;
  return new TypeRecorder({
    table: parts.types,
    version: parts.version ?? (() => SPOKEN_VERSION),
    propose: (types) => proposer.command({ $case: "declareTypes", value: { types } }),
  });
}
