// Creates the leader's components for one term, in four groups. A group depends only on those before it.
// Events that flow the other way go through callbacks, which leader.ts handles.
import { createPolicy } from "../balancing/policies.js";
import type { BalancerPolicy } from "../balancing/policy.js";
import { QueueControls } from "../controls/queue-controls.js";
import { QueueGates } from "../controls/queue-gates.js";
import { PendingSet } from "../pending/pending-set.js";
import { Schedules } from "../schedules/schedules.js";
import {
  PREFETCH_SINCE,
  REPLICATED_HOLDS_SINCE,
  START_PERMITS_SINCE,
} from "../state/mesh-version.js";
import { Placements } from "../why/placements.js";
import { WaitReasons } from "../why/wait-reasons.js";
import { Admission } from "./admission.js";
import { Affinity } from "./affinity.js";
import { Backlog } from "./backlog.js";
import { CoalescingTrigger } from "./coalescing-trigger.js";
import { DeadlineMonitor } from "./deadline-monitor.js";
import { DependencyResolver } from "./dependency-resolver.js";
import { EntryProposer } from "./entry-proposer.js";
import { FlowController } from "./flow-controller.js";
import { KeyHolds } from "./key-holds.js";
import { KnownTypes, TypeRecorder } from "./known-types.js";
import type { ResolvedLeaderParts } from "./leader-parts.js";
import { MemoryMonitor } from "./memory-monitor.js";
import { MeteredLog } from "./metered-log.js";
import { Operations } from "./operations.js";
import { PrefetchCredit } from "./prefetch-credit.js";
import { PromotionClock } from "./promotion-clock.js";
import { RedisProgress } from "./redis-progress.js";
import { RedisSync } from "./redis-sync.js";
import { Retention } from "./retention.js";
import { RunningAttempts } from "./running-attempts.js";
import { SpeculativeState } from "./speculative-state.js";
import { StepRecorder } from "./step-recorder.js";
import { Submissions } from "./submissions.js";
import { SuspensionRecoverer } from "./suspension-recoverer.js";
import { TaskRecall } from "./task-recall.js";
import { TransactionQueue } from "./transaction-queue.js";
import { Transactions } from "./transactions.js";
import { VariableQuota } from "./variable-quota.js";
import { VariableWriter } from "./variable-writer.js";
import { Verdicts } from "./verdicts.js";
import { WorkerDirectory } from "./worker-directory.js";

/** Builds log entries: it batches commands, and assigns pending tasks to the workers' free slots. */
export interface Scheduler {
  readonly log: MeteredLog;
  /** Request a run whenever there may be something to propose. */
  readonly proposalTrigger: CoalescingTrigger;
  readonly proposer: EntryProposer;
  readonly speculativeState: SpeculativeState;
  readonly transactionQueue: TransactionQueue;
  // These components decide which tasks may start.
  readonly pending: PendingSet;
  readonly gates: QueueGates;
  readonly holds: KeyHolds;
  readonly promotions: PromotionClock;
  // These components decide which worker gets each task.
  readonly workers: WorkerDirectory;
  readonly policy: BalancerPolicy;
  readonly credit: PrefetchCredit;
  readonly affinity: Affinity;
  readonly placements: Placements;
}

/** @param propose called at the end of each event loop iteration in which the trigger was requested */
export function createScheduler(parts: ResolvedLeaderParts, propose: () => void): Scheduler {
  const { settings, table, queues, operations, drains, suspensions } = parts;
  const { now, monotonicMs, version } = parts;
  const log = new MeteredLog(parts.log);
  const proposalTrigger = new CoalescingTrigger(propose);

  const workers = new WorkerDirectory(settings.leaseMs, monotonicMs(), settings.handoverMs, drains);
  const gates = new QueueGates(queues, table.tasks());
  const pending = new PendingSet({
    limits: parts.pendingLimits,
    gate: gates,
    agingMs: settings.agingMs,
    isServed: (line) => workers.serves(line),
  });
  const promotions = new PromotionClock(now, () => proposalTrigger.request());
  const holds = new KeyHolds({
    gates,
    workers,
    monotonicMs,
    pending,
    proposalTrigger,
    isReplicated: () => parts.aborted !== undefined && version() >= REPLICATED_HOLDS_SINCE,
    propose: (attempts) => proposer.command({ $case: "releaseHolds", value: { attempts } }),
  });
  const speculativeState = new SpeculativeState({
    table,
    operations,
    workers,
    gates,
    pending,
    promotions,
    holds,
  });

  const policy = createPolicy(settings.balancer, parts.random);
  // A prefetched task runs again if its worker is lost. A loss limit of 1 forbids that, so it disables
  // prefetch.
  const mayRunAgain = Math.min(settings.losses.maxLosses, settings.losses.maxLapses) > 1;
  const credit = new PrefetchCredit({
    gates,
    now,
    isEnabled: () => settings.prefetch !== false && mayRunAgain && version() >= PREFETCH_SINCE,
  });
  const affinity = new Affinity({
    suspensions,
    workers,
    pending,
    speculativeState,
    promotions,
    now,
  });
  const placements = new Placements();
  const transactionQueue = new TransactionQueue({
    table,
    speculativeState,
    gates,
    pending,
    affinity,
    appliedIndex: () => parts.committedLog.appliedIndex(),
  });

  const proposer: EntryProposer = new EntryProposer({
    log,
    proposalTrigger,
    speculativeState,
    pending,
    promotions,
    workers,
    policy,
    credit,
    affinity,
    transactions: transactionQueue,
    placements,
    now,
    version,
    keyring: parts.keyring,
    onLost: parts.onLost,
  });
  return {
    log,
    proposalTrigger,
    proposer,
    speculativeState,
    transactionQueue,
    pending,
    gates,
    holds,
    promotions,
    workers,
    policy,
    credit,
    affinity,
    placements,
  };
}

/** Applies committed entries to Redis, and does the work that needs the full state stored there. */
export interface RedisPipeline {
  readonly sync: RedisSync;
  readonly progress: RedisProgress;
  readonly backlog: Backlog;
  readonly verdicts: Verdicts;
  readonly deadlines: DeadlineMonitor;
  readonly dependencies: DependencyResolver;
  readonly memory: MemoryMonitor;
  readonly retention: Retention;
}

export interface RedisPipelineEvents {
  /** Called when Redis has applied more entries. */
  readonly onApplied: () => void;
}

export function createRedisPipeline(
  parts: ResolvedLeaderParts,
  {
    log,
    proposalTrigger,
    proposer,
    speculativeState,
    pending,
    promotions,
    affinity,
    transactionQueue,
  }: Scheduler,
  { onApplied }: RedisPipelineEvents,
): RedisPipeline {
  const { reader, committedLog, table, queues, schedules, definitions } = parts;
  const { startIndex, now, slackMs, version, logger } = parts;
  const backlog = new Backlog({
    reader,
    pending,
    speculativeState,
    proposalTrigger,
    now,
    readLimit: parts.backlogReadLimit,
  });
  const verdicts: Verdicts = new Verdicts((index) => progress.reached(index));
  const deadlines = new DeadlineMonitor({
    now,
    readStoredDeadlines: (nowMs, limit, redisIndex) =>
      reader.readAtIndex(redisIndex, () => reader.deadlines(nowMs, limit)),
    runningTasks: () => table.tasks(),
    propose: (taskIds) => proposer.command({ $case: "overdue", value: { taskIds } }),
  });
  const dependencies = new DependencyResolver({ reader, proposer, promotions });
  const memory = new MemoryMonitor(reader, log);
  const retention = new Retention({
    settings: parts.settings.retention,
    reader,
    queues,
    memory,
    proposer,
    now,
    version,
  });
  const progress = new RedisProgress({
    startIndex,
    committedLog,
    reader,
    definitions,
    schedules,
    slackMs,
    logger,
    log,
    proposalTrigger,
    proposer,
    speculativeState,
    pending,
    promotions,
    affinity,
    backlog,
    verdicts,
    transactions: transactionQueue,
    deadlines,
    dependencies,
    memory,
    retention,
    onApplied,
    onAwaited: () => sync.wake(),
  });
  const sync: RedisSync = new RedisSync(committedLog, parts.applier, progress, parts.snapshots);
  return { sync, progress, backlog, verdicts, deadlines, dependencies, memory, retention };
}

/** Serves calls: it admits and validates them, passes their commands to the proposer, and responds. */
export interface RequestHandlers {
  readonly flowControl: FlowController;
  readonly types: KnownTypes;
  /** Undefined if types are not recorded in the log. */
  readonly typeRecorder: TypeRecorder | undefined;
  readonly submissions: Submissions;
  readonly operations: Operations;
  readonly steps: StepRecorder;
  readonly variables: VariableWriter;
  readonly transactions: Transactions;
  readonly queues: QueueControls;
  readonly schedules: Schedules;
}

function createKnownTypes(
  parts: ResolvedLeaderParts,
  { proposer, workers }: Scheduler,
): Pick<RequestHandlers, "types" | "typeRecorder"> {
  const { settings, monotonicMs, version } = parts;
  const typeRecorder =
    parts.types &&
    new TypeRecorder({
      table: parts.types,
      version,
      propose: (types) => proposer.command({ $case: "declareTypes", value: { types } }),
    });
  const types = new KnownTypes({
    workers,
    monotonicMs,
    recorded: typeRecorder,
    acceptUnknown: settings.acceptUnknownTypes,
  });
  return { types, typeRecorder };
}

export function createRequestHandlers(
  parts: ResolvedLeaderParts,
  scheduler: Scheduler,
  { progress, verdicts, memory }: RedisPipeline,
): RequestHandlers {
  const { log, proposer, speculativeState } = scheduler;
  const { settings, reader, committedLog, table, definitions, now, monotonicMs, version } = parts;
  const admission = new Admission({
    log,
    memory,
    proposer,
    speculativeState,
    operations: parts.operations,
    maxUnappliedBytes: settings.maxUnappliedBytes,
  });
  const flowControl = new FlowController({
    monotonicMs,
    redisLagMs: () => {
      const atMs = log.oldestUnappliedAtMs;
      return atMs === undefined || progress.state.kind !== "in-sync" ? 0 : now() - atMs;
    },
  });
  const { types, typeRecorder } = createKnownTypes(parts, scheduler);

  const submissions = new Submissions({
    admission,
    flowControl,
    types,
    proposer,
    speculativeState,
    progress,
    verdicts,
    reader,
    committedLog,
    table,
    definitions,
    now,
    version,
    defaults: settings.defaults,
    keyring: parts.keyring,
    recoveredIndex: parts.recoveredIndex,
    toRejection: parts.toRejection,
  });
  const operations = new Operations({ table: parts.operations, admission, proposer, now });
  const proposing = { admission, flowControl, proposer, progress, verdicts };
  const { startIndex, onStep } = parts;
  const steps = new StepRecorder({
    ...proposing,
    committedLog,
    table,
    version,
    startIndex,
    onStep,
  });
  const writerParts = { ...proposing, quota: new VariableQuota(reader, monotonicMs) };
  const variables = new VariableWriter(writerParts);
  const transactions = new Transactions({
    ...writerParts,
    speculativeState,
    types,
    defaults: settings.defaults,
    keyring: parts.keyring,
    now,
    version,
  });
  const queues = new QueueControls(parts.queues, operations, version);
  const schedules = new Schedules({
    table: parts.schedules,
    templates: submissions,
    occurrences: progress.occurrences,
    traceOf: parts.traceOf,
    proposer,
    operations,
    now,
    version,
  });
  return {
    flowControl,
    types,
    typeRecorder,
    submissions,
    operations,
    steps,
    variables,
    transactions,
    queues,
    schedules,
  };
}

/** Tracks assigned tasks: it records their results, recalls them, and recovers them from lost workers. */
export interface Supervisor {
  readonly attempts: RunningAttempts;
  readonly recall: TaskRecall;
  readonly recoverer: SuspensionRecoverer;
}

export function createSupervisor(
  parts: ResolvedLeaderParts,
  { log, proposer, gates, workers, credit }: Scheduler,
  { steps }: RequestHandlers,
): Supervisor {
  const { settings, committedLog, table, queues, suspensions } = parts;
  const { now, monotonicMs, slackMs, version, random, logger } = parts;
  const attempts = new RunningAttempts({
    settings,
    table,
    committedLog,
    workers,
    credit,
    proposer,
    now,
    version,
    random,
    logger,
    storeProgress: parts.storeProgress,
    storeLogLines: parts.storeLogLines,
  });
  const recall = new TaskRecall({
    table,
    queues,
    gates,
    workers,
    monotonicMs,
    coversAllTasks: () => version() >= START_PERMITS_SINCE,
    appliedIndex: () => committedLog.appliedIndex(),
    startIndex: log.nextIndex() - 1,
    handoverMs: settings.handoverMs,
  });
  const recoverer = new SuspensionRecoverer({
    suspensions,
    workers,
    now,
    slackMs,
    wake: (runs) => steps.wake(runs),
    previousTermEndMs: parts.previousTermEndMs ?? 0,
  });
  return { attempts, recall, recoverer };
}

/** Creates the component that explains why a task is not running. It only reads the other components' state. */
export function createWaitReasons(
  { now }: ResolvedLeaderParts,
  { speculativeState, pending, gates, workers, policy }: Scheduler,
  { progress, backlog }: RedisPipeline,
): WaitReasons {
  return new WaitReasons({
    gates,
    policy,
    workers,
    now,
    isInMemory: (id) => pending.get(id) !== undefined,
    claimedAt: (id) => speculativeState.claimedAt(id),
    redis: () => ({ state: progress.state, isBacklogLoaded: backlog.isLoaded }),
  });
}
