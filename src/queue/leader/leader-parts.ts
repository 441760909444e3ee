// What a leader is made of: its settings, and what it needs of the log, Redis and the node.
import type { QueueLimits } from "../../gen/mesh/v1/queue.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskResult } from "../../gen/mesh/v1/task_service.js";
import type { AssignmentTable } from "../state/assignment-table.js";
import type { BacklogReader } from "./backlog.js";
import type { BalancerSettings } from "../balancing/policies.js";
import type { QueueTable } from "../state/queue-table.js";
import type { OperationTable } from "../state/operation-table.js";
import type { DefinitionCache } from "../state/definition-cache.js";
import type { DrainTable } from "../state/drain-table.js";
import type { TypeTable } from "../state/type-table.js";
import type { DependentsReader } from "./dependents.js";
import type { CommandLog } from "./entry-proposer.js";
import type { MemoryReader } from "./memory-monitor.js";
import type { PendingLimits } from "../pending/pending-set.js";
import type { AttemptLines, AttemptProgress } from "../redis/apply/background-writes.js";
import type { Applier, CommittedLog, SnapshotRestorer } from "./redis-sync.js";
import type { LossRules } from "../task/attempt-ending.js";
import type { RetentionReader, RetentionSettings } from "./retention.js";
import type { ResumableSuspensions } from "../state/resumable-suspensions.js";
import type { ScheduleTable } from "../state/schedule-table.js";
import type { SubmissionDefaults } from "../../contract/input/define-task.js";
import type { SubmissionReader } from "./known-tasks.js";
import type { Seals } from "../../security/encryption/seals.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";

export interface LeaderSettings {
  /** The short lease: that of workers that ask for no other. */
  readonly leaseMs: number;
  /** The default long lease. */
  readonly longLeaseMs: number;
  /** How long after the election an earlier leader may still have granted leases. */
  readonly handoverMs: number;
  /** Whether tasks are assigned ahead of free slots. Default: true. */
  readonly prefetch?: boolean;
  readonly losses: LossRules;
  readonly acceptUnknownTypes: boolean;
  /** Committed work that waits for Redis; past it a submission is refused. */
  readonly maxUnappliedBytes: number;
  readonly defaults: SubmissionDefaults;
  readonly retention: RetentionSettings;
  /** The wait after which a task shares in the starts of higher priorities; 0: never. */
  readonly agingMs: number;
  readonly balancer: BalancerSettings;
  /** Limits that the configuration gives, by queue. Default: none. */
  readonly queues?: ReadonlyMap<string, QueueLimits>;
}

export interface LeaderReader
  extends BacklogReader, SubmissionReader, DependentsReader, RetentionReader, MemoryReader {
  nextScheduledAtMs(): Promise<number | undefined>;
}

export interface LeaderLogger {
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

export interface LeaderParts {
  readonly settings: LeaderSettings;
  /** Entry with which the term began: Redis must reflect it before it is trusted. */
  readonly startIndex: number;
  readonly log: CommandLog;
  readonly committedLog: CommittedLog;
  readonly applier: Applier;
  /** Absent: a Redis that the log does not reach back to stays as it is. */
  readonly snapshots?: SnapshotRestorer;
  readonly reader: LeaderReader;
  readonly table: AssignmentTable;
  readonly schedules: ScheduleTable;
  readonly queues: QueueTable;
  readonly operations: OperationTable;
  /** Default: no node is to leave. */
  readonly drains?: DrainTable;
  /** Default: types are not remembered. */
  readonly types?: TypeTable;
  /** Default: resumed tasks have no affinity, and no suspension is provisional. */
  readonly suspensions?: ResumableSuspensions;
  /** The time of the last entry before this term. Default: unknown. */
  readonly previousTermEndMs?: number;
  /** Fences up to this index are from before a recovery. Default: there was none. */
  readonly recoveredIndex?: number | undefined;
  readonly definitions: DefinitionCache;
  /** Log time, milliseconds since the epoch: it never goes back and never stands. */
  readonly now: () => number;
  /** Milliseconds of a clock that never jumps, for leases. Default: that of the process. */
  readonly monotonicMs?: () => number;
  /** Added to timeouts for silence while the nodes are short of CPU time. Default: none. */
  readonly slackMs?: (() => number) | undefined;
  /** For what handlers are given and give back. Default: it is kept as it is. */
  readonly seals?: Seals | undefined;
  /** Smaller in tests. */
  readonly pendingLimits?: PendingLimits;
  /** Tasks read from Redis at a time. */
  readonly backlogReadLimit?: number;
  /** False while no node may be taken for lost, since this one may lead no more. Default: never. */
  readonly mayRelease?: () => boolean;
  /** The version that the mesh speaks. Default: the latest. */
  readonly version?: () => number;
  readonly random: () => number;
  readonly refusal: (error: unknown) => SubmitTaskResult;
  /** Shows how far running tasks have come. Default: nobody does. */
  readonly keepProgress?: (all: readonly AttemptProgress[]) => void;
  /** Keeps what handlers write down. Default: nobody does. */
  readonly keepLines?: (all: readonly AttemptLines[]) => void;
  /** W3C traceparent of a task that a schedule submits. Default: none. */
  readonly traceOf?: ((task: TaskDefinition) => string) | undefined;
  /** Called when a step has been stored for the first time. */
  readonly onStep?: ((step: StepWrite) => void) | undefined;
  readonly logger: LeaderLogger;
  /** The picture can no longer be trusted: close this leader; begin anew where the node still leads. */
  readonly onLost: (reason: string) => void;
}
