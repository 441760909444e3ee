// Creates the leader's components for one term, in four groups with a folder each. A group depends only on
// those before it. Each component's `Parts` interface lists what it uses from them.
// Events that flow the other way go through callbacks, which leader.ts handles.
import { createPolicy } from "../balancing/policies.js";
import { LimitControls } from "../controls/limit-controls.js";
import { QueueControls } from "../controls/queue-controls.js";
import { QueueGates } from "../controls/queue-gates.js";
import { PendingSet } from "../pending/pending-set.js";
import { Schedules } from "../schedules/schedules.js";
import { Placements } from "../why/placements.js";
import { WaitReasons } from "../why/wait-reasons.js";
import { Admission } from "./requests/admission.js";
import { Backlog } from "./redis-pipeline/backlog.js";
import { CoalescingTrigger } from "./scheduler/coalescing-trigger.js";
import { DeadlineMonitor } from "./redis-pipeline/deadline-monitor.js";
import { DependencyResolver } from "./redis-pipeline/dependency-resolver.js";
import { EntryProposer } from "./scheduler/entry-proposer.js";
import { FlowController } from "./requests/flow-controller.js";
import { KeyHolds } from "./scheduler/key-holds.js";
import { KeyScope } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { KnownTypes } from "./requests/known-types.js";
import { TypeDeclarations } from "./requests/type-declarations.js";
import { TypeRecorder } from "./requests/type-recorder.js";
import type { ResolvedLeaderParts } from "./leader-parts.js";
import { MemoryMonitor } from "./redis-pipeline/memory-monitor.js";
import { MeteredLog } from "./scheduler/metered-log.js";
import { Operations } from "./requests/operations.js";
import { ParentHolds } from "./scheduler/parent-holds.js";
import { orderedQueuesOf } from "./scheduler/proposed-failures.js";
import { ChildSweeper } from "./requests/child-sweeper.js";
import { PrefetchCredit } from "./scheduler/prefetch-credit.js";
import { PromotionClock } from "./scheduler/promotion-clock.js";
import { RedisProgress } from "./redis-pipeline/redis-progress.js";
import { RedisSync } from "./redis-pipeline/redis-sync.js";
import { Retention } from "./redis-pipeline/retention.js";
import { RunningAttempts } from "./supervisor/running-attempts.js";
import { SpeculativeState } from "./scheduler/speculative-state.js";
import { StepRecorder } from "./requests/step-recorder.js";
import { Submissions } from "./requests/submissions.js";
import { TaskRecall } from "./supervisor/task-recall.js";
import { TransactionPredictor } from "./scheduler/transaction-predictor.js";
import { TransactionQueue } from "./scheduler/transaction-queue.js";
import { Transactions } from "./requests/transactions.js";
import { Reserve } from "./requests/reserve.js";
import { VariableQuota } from "./requests/variable-quota.js";
import { VariableWriter } from "./requests/variable-writer.js";
import { Verdicts } from "./redis-pipeline/verdicts.js";
import { WorkerDirectory } from "./scheduler/worker-directory.js";

/** Builds log entries: it batches commands, and assigns pending tasks to the workers' free slots. */
export type Scheduler = Readonly<ReturnType<typeof createScheduler>>;

/** @param propose called at the end of each event loop iteration in which the trigger was requested */
export function createScheduler(parts: ResolvedLeaderParts, propose: () => void) {
  const { settings, table, queues, operations, drains } = parts;
  const { now, monotonicMs } = parts;
  const log = new MeteredLog(parts.log);
  // Request a run whenever there may be something to propose.
  const proposalTrigger = new CoalescingTrigger(propose);

  const workers = new WorkerDirectory(
    settings.leaseMs,
    monotonicMs(),
    settings.handoverMs,
    drains,
    () => (parts.slackMs?.() ?? 0) > 0,
  );
  const gates = new QueueGates(queues, table.tasks());
  const parentHolds = new ParentHolds((queue) => pending.reloadQueue(queue));
  const pending: PendingSet = new PendingSet({
    limits: parts.pendingLimits,
    gate: gates,
    agingMs: settings.agingMs,
    isServed: (line) => workers.serves(line),
    isWithheld: (task) => parentHolds.withholds(task),
  });
  const promotions = new PromotionClock(now, () => proposalTrigger.request());
  const holds = new KeyHolds({
    gates,
    workers,
    monotonicMs,
    pending,
    proposalTrigger,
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
    isEnabled: () => settings.prefetch !== false && mayRunAgain,
  });
  const scheduler = {
    log,
    proposalTrigger,
    speculativeState,
    predictor: new TransactionPredictor({ pending, gates, table }),
    // These components decide which tasks may start.
    pending,
    gates,
    holds,
    parentHolds,
    promotions,
    // These components decide which worker gets each task.
    workers,
    policy,
    credit,
    placements: new Placements(),
  };
  const appliedIndex = (): number => parts.committedLog.appliedIndex();
  const transactions = new TransactionQueue({ ...scheduler, table, appliedIndex });
  const proposer: EntryProposer = new EntryProposer({
    ...parts,
    ...scheduler,
    transactions,
    orderedQueuesOf: (commands) => orderedQueuesOf(commands, table, queues),
  });
  return { ...scheduler, transactions, proposer };
}

/** Applies committed entries to Redis, and does the work that needs the full state stored there. */
export type RedisPipeline = Readonly<ReturnType<typeof createRedisPipeline>>;

/** `onApplied` is called when Redis has applied more entries. */
export function createRedisPipeline(
  parts: ResolvedLeaderParts,
  scheduler: Scheduler,
  { onApplied }: { readonly onApplied: () => void },
) {
  const shared = { ...parts, ...scheduler };
  const { reader, committedLog, table, log, proposer, now } = shared;
  const memory = new MemoryMonitor(reader, log);
  const pipeline = {
    memory,
    backlog: new Backlog({ ...shared, readLimit: parts.backlogReadLimit }),
    verdicts: new Verdicts((index) => progress.reached(index)),
    deadlines: new DeadlineMonitor({
      now,
      readStoredDeadlines: (nowMs, limit, redisIndex) =>
        reader.readAtIndex(redisIndex, () => reader.deadlines(nowMs, limit)),
      runningTasks: () => table.tasks(),
      propose: (taskIds) => proposer.command({ $case: "overdue", value: { taskIds } }),
    }),
    dependencies: new DependencyResolver(shared),
    retention: new Retention({ ...shared, memory, settings: parts.settings.retention }),
  };
  const onAwaited = (): void => sync.wake();
  const progress: RedisProgress = new RedisProgress({
    ...shared,
    ...pipeline,
    onApplied,
    onAwaited,
  });
  const sync = new RedisSync(committedLog, parts.applier, progress, parts.snapshots);
  return { ...pipeline, progress, sync };
}

/** Serves calls: it admits and validates them, passes their commands to the proposer, and responds. */
export type RequestHandlers = Readonly<ReturnType<typeof createRequestHandlers>>;

/** `typeRecorder` is undefined if types are not recorded in the log. */
function createKnownTypes(
  parts: ResolvedLeaderParts,
  { proposer, workers, proposalTrigger }: Scheduler,
) {
  const { settings, monotonicMs } = parts;
  const typeRecorder =
    parts.types &&
    new TypeRecorder({
      table: parts.types,
      propose: (types) => proposer.command({ $case: "declareTypes", value: { types } }),
    });
  const types = new KnownTypes({
    workers,
    monotonicMs,
    recorded: typeRecorder,
    acceptUnknown: settings.acceptUnknownTypes,
  });
  const declarations = new TypeDeclarations({
    recorded: typeRecorder,
    workers,
    onChange: () => proposalTrigger.request(),
  });
  return { types, typeRecorder, declarations };
}

export function createRequestHandlers(
  parts: ResolvedLeaderParts,
  scheduler: Scheduler,
  redis: RedisPipeline,
) {
  const shared = { ...parts, ...scheduler, ...redis };
  const { settings, log, proposer, progress, reader, now, monotonicMs } = shared;
  const admission = new Admission({ ...shared, maxUnappliedBytes: settings.maxUnappliedBytes });
  const flowControl = new FlowController({
    monotonicMs,
    redisLagMs: () => {
      const atMs = log.oldestUnappliedAtMs;
      return atMs === undefined || progress.state.kind !== "in-sync" ? 0 : now() - atMs;
    },
  });
  const { types, typeRecorder, declarations } = createKnownTypes(parts, scheduler);

  const quota = new VariableQuota(reader, monotonicMs);
  const reserve = new Reserve(shared);
  const handlerParts = {
    ...shared,
    admission,
    flowControl,
    types,
    declarations,
    onAccepted: (request: SubmitTaskRequest): void => {
      if (typeRecorder?.recordSubmitted(request) === true)
        scheduler.workers.retireExamples((type) => type === request.type);
      if (request.declaresQueue === true) declarations.claim(request);
    },
    quota,
    reserve,
    defaults: {
      ...settings.defaults,
      keyScope: (request: SubmitTaskRequest): KeyScope =>
        parts.schedules.keyScopeOf(request) ?? KeyScope.TYPE,
    },
  };
  const submissions = new Submissions(handlerParts);
  const operations = new Operations({ table: parts.operations, admission, reserve, proposer, now });
  return {
    sweeper: new ChildSweeper({ ...shared, operations }),
    reserve,
    flowControl,
    types,
    typeRecorder,
    declarations,
    submissions,
    operations,
    steps: new StepRecorder(handlerParts),
    variables: new VariableWriter(handlerParts),
    transactions: new Transactions(handlerParts),
    queues: new QueueControls(parts.queues, operations),
    limits: new LimitControls({ queues: parts.queues, operations }),
    schedules: new Schedules({
      ...shared,
      operations,
      table: parts.schedules,
      templates: submissions,
      occurrences: progress.occurrences,
    }),
  };
}

/** Tracks assigned tasks: it records their results, recalls them, and recovers them from lost workers. */
export type Supervisor = Readonly<ReturnType<typeof createSupervisor>>;

export function createSupervisor(
  parts: ResolvedLeaderParts,
  scheduler: Scheduler,
  { reserve }: RequestHandlers,
) {
  const shared = { ...parts, ...scheduler };
  const { settings, committedLog, log } = shared;
  const attempts = new RunningAttempts({
    ...shared,
    redisFullDelayMs: () => reserve.handBackDelayMs,
  });
  const recall = new TaskRecall({
    ...shared,
    appliedIndex: () => committedLog.appliedIndex(),
    startIndex: log.nextIndex() - 1,
    handoverMs: settings.handoverMs,
  });
  return { attempts, recall };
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
