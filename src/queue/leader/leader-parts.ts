// The leader's settings and its dependencies on the log, Redis and the node.
import type { QueueLimits } from "../../gen/mesh/v1/queue.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskResult } from "../../gen/mesh/v1/task_service.js";
import type { TaskReader } from "../redis/reader.js";
import type { AbortedAttempts } from "../state/aborted-attempts.js";
import type { AssignmentTable } from "../state/assignment-table.js";
import type { BacklogReader } from "./redis-pipeline/backlog.js";
import type { BalancerSettings } from "../balancing/policies.js";
import type { QueueTable } from "../state/queue-table.js";
import type { OperationTable } from "../state/operation-table.js";
import type { DefinitionCache } from "../state/definition-cache.js";
import type { DrainTable } from "../state/drain-table.js";
import type { TypeTable } from "../state/type-table.js";
import type { WorkerTable } from "../state/worker-table.js";
import type { DependencyReader } from "./redis-pipeline/dependency-resolver.js";
import type { CommandLog } from "./scheduler/entry-proposer.js";
import type { PendingLimits } from "../pending/pending-set.js";
import type { AttemptLines, AttemptProgress } from "../redis/apply/background-writes.js";
import type { Applier, CommittedLog, SnapshotRestorer } from "./redis-pipeline/redis-sync.js";
import type { LossRules } from "../task/attempt-ending.js";
import type { RetentionReader, RetentionSettings } from "./redis-pipeline/retention.js";
import type { ScheduleTable } from "../state/schedule-table.js";
import type { SubmissionDefaults } from "../../contract/input/define-task.js";
import type { SubmissionReader } from "./requests/deduplicator.js";
import type { QuotaReader } from "./requests/variable-quota.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";

export interface LeaderSettings {
  /** The short lease, used for workers that do not request another. */
  readonly leaseMs: number;
  /** The default long lease. */
  readonly longLeaseMs: number;
  /** How long after the election an earlier leader may still have granted leases. */
  readonly handoverMs: number;
  /** Whether tasks are assigned ahead of free slots. Default: true. */
  readonly prefetch?: boolean;
  readonly losses: LossRules;
  readonly acceptUnknownTypes: boolean;
  /** Maximum size of the committed work waiting for Redis. Beyond it, submissions are rejected. */
  readonly maxUnappliedBytes: number;
  readonly defaults: SubmissionDefaults;
  readonly retention: RetentionSettings;
  /**
   * After waiting this long, a task gets a share of the starts that would go to higher priorities. 0 disables
   * aging.
   */
  readonly agingMs: number;
  readonly balancer: BalancerSettings;
  /** Queue limits from the configuration. Default: none. */
  readonly queues?: ReadonlyMap<string, QueueLimits>;
}

export interface LeaderReader
  extends
    BacklogReader,
    SubmissionReader,
    DependencyReader,
    RetentionReader,
    QuotaReader,
    Partial<Pick<TaskReader, "probeKeys">>,
    Pick<TaskReader, "deadlines" | "memory" | "family" | "getStates" | "getJournal"> {}

export interface LeaderLogger {
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

export interface LeaderParts {
  readonly settings: LeaderSettings;
  /** The term's first entry. Redis is not trusted until it has applied it. */
  readonly startIndex: number;
  readonly log: CommandLog;
  readonly committedLog: CommittedLog;
  readonly applier: Applier;
  /** If absent, a Redis that is behind the start of the log is not restored. */
  readonly snapshots?: SnapshotRestorer;
  readonly reader: LeaderReader;
  readonly table: AssignmentTable;
  readonly schedules: ScheduleTable;
  readonly queues: QueueTable;
  readonly operations: OperationTable;
  /** Default: no node is draining. */
  readonly drains?: DrainTable;
  /** Default: types are not remembered. */
  readonly types?: TypeTable;
  /** Default: workers are not remembered. */
  readonly workerTable?: WorkerTable;
  /** Default: key holds end with the term. */
  readonly aborted?: AbortedAttempts | undefined;
  /** Fences up to this index are from before a recovery. Default: there was none. */
  readonly recoveredIndex?: number | undefined;
  readonly definitions: DefinitionCache;
  /** Log time in milliseconds since the epoch. It never moves backward or stops. */
  readonly now: () => number;
  /** Monotonic time in milliseconds, for leases. Default: the process's clock. */
  readonly monotonicMs?: () => number;
  /** Added to liveness timeouts while the nodes are short of CPU time. Default: none. */
  readonly slackMs?: (() => number) | undefined;
  /** Encrypts task data and results. Default: no encryption. */
  readonly keyring?: Keyring | undefined;
  /** Limits on the pending tasks in memory. Tests use smaller ones. */
  readonly pendingLimits?: PendingLimits;
  /** Maximum tasks read from Redis at a time. */
  readonly backlogReadLimit?: number;
  /**
   * Returns false while this node may no longer be the leader, so no worker may be declared lost. Default:
   * always true.
   */
  readonly mayReleaseTasks?: () => boolean;
  /** The active mesh version. Default: the latest. */
  readonly version?: () => number;
  readonly random: () => number;
  /** Converts an error into the result that the client receives. */
  readonly toRejection: (error: unknown) => SubmitTaskResult;
  /** Stores the progress of running tasks. Default: it is discarded. */
  readonly storeProgress?: (updates: readonly AttemptProgress[]) => void;
  /** Stores the log lines of handlers. Default: they are discarded. */
  readonly storeLogLines?: (updates: readonly AttemptLines[]) => void;
  /** W3C traceparent of a task that a schedule submits. Default: none. */
  readonly traceOf?: ((task: TaskDefinition) => string) | undefined;
  /** Called when a step has been stored for the first time. */
  readonly onStep?: ((step: StepWrite) => void) | undefined;
  readonly logger: LeaderLogger;
  /**
   * Called if the speculative state becomes invalid. Close this leader, and create a new one if the node still
   * leads.
   */
  readonly onLost: (reason: string) => void;
}

/** `LeaderParts` with the defaults that several components share. */
export type ResolvedLeaderParts = LeaderParts & Required<Pick<LeaderParts, "monotonicMs">>;

export function withDefaults(parts: LeaderParts): ResolvedLeaderParts {
  return {
    ...parts,
    monotonicMs: parts.monotonicMs ?? (() => performance.now()),
  };
}
