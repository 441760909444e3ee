// The protocol between nodes and workers: stream messages, limits, assignments and hand-back reasons.
import type { Assignment, Finish, Release } from "../gen/mesh/v1/command.js";
import type { WorkRequest, WorkResponse } from "../gen/mesh/v1/external_worker_service.js";
import type { TaskDefinition } from "../gen/mesh/v1/task.js";

/** These concern a shared stream, and not one of its workers. */
type Framing = { $case: "batch" | "close" | "closed" } | undefined;
export type ToWorker = Exclude<WorkResponse["kind"], Framing>;
export type FromWorker = Exclude<WorkRequest["kind"], Framing>;

/** Maximum external workers that share a stream, and that are attached to one node. */
export const MAX_STREAM_WORKERS = 1_000;
export const MAX_NODE_WORKERS = 10_000;
/** Maximum concurrent tasks of an external worker. */
export const MAX_WORKER_SLOTS = 1_024;
/** Maximum task types that a worker can handle. */
export const MAX_WORKER_TYPES = 1_000;
/** Maximum attempts that a worker can claim to hold, either running or with a report in flight. */
export const MAX_HELD_ATTEMPTS = 4 * MAX_WORKER_SLOTS;
/** Limits on a batch type's `size` and `waitMs`, and on its size multiplied by the worker's slots. */
export const BATCH_LIMITS = { size: 1_000, waitMs: 60_000, tasks: 10_000 } as const;
/** Maximum queues that a worker can list. */
export const MAX_WORKER_QUEUES = 100;

/** The name of the fallback handler, which runs types that have no handler of their own. */
export const FALLBACK_TYPE = "*";
/** The size limit of a progress value, as JSON text. */
export const MAX_PROGRESS_BYTES = 8_192;

/** A running task. `fence` is the index of the log entry that assigned it. */
export interface RunningTask {
  readonly nodeId: string;
  readonly fence: number;
  readonly assignedAtMs: number;
  readonly assignment: Assignment;
  /**
   * No leader grants the task's worker a longer lease. Undefined if the task was assigned before the mesh
   * recorded leases.
   */
  readonly leaseMs?: number | undefined;
}

/**
 * A change caused by applying an entry. Waiters, executors, the leader and event streams receive them in order.
 */
export type QueueChange =
  | { readonly kind: "submitted"; readonly task: TaskDefinition; readonly scheduled: boolean }
  | { readonly kind: "assigned"; readonly running: RunningTask }
  | { readonly kind: "finished"; readonly running: RunningTask; readonly finish: Finish }
  | { readonly kind: "released"; readonly running: RunningTask; readonly release: Release }
  | {
      readonly kind: "cancelled";
      readonly taskId: string;
      readonly running: RunningTask | undefined;
    }
  | {
      /** The task missed its deadline and is dead. */
      readonly kind: "overdue";
      readonly taskId: string;
      readonly running: RunningTask | undefined;
    }
  | { readonly kind: "retried"; readonly taskId: string }
  /** Tasks with dependencies became ready or were cancelled. Only Redis knows which. */
  | { readonly kind: "settled" };

/** The reason that a restarted worker reports for the attempts of its previous process. */
export const RESTARTED = "restarted";
/** The hand-back reason of a worker whose event loop stalled for longer than its lease. */
export const STALLED = "the node stood still for longer than its lease";
/** Hand-back reasons for tasks that a worker may no longer own. */
export const LEASE_LOST = "the lease was lost";
export const LEASE_EXPIRED = "the lease had run out";
export const DISCONNECTED = "all connections to the mesh were closed";
export const LEASE_REVOKED = "the leader did not hear of the node";
/** The hand-back reason of a prefetched or recalled task that never started. No attempt is recorded. */
export const UNSTARTED = "unstarted";
/** The hand-back reason of a task whose write was rejected with `WRITER_FIELD`. The leader delays the task. */
export const REDIS_FULL = "Redis is full";
/** The field of an "overloaded" error if running attempts have used up the reserve of a full Redis. */
export const WRITER_FIELD = "writer";
/** How long such a write waits before it is sent again. */
export const MEMORY_RETRY_MS = 1_000;

const CAUSE_TEXTS: ReadonlyMap<string, string> = new Map([
  [STALLED, "the worker stalled for longer than its lease"],
  [LEASE_EXPIRED, "the lease expired"],
  [LEASE_REVOKED, "the leader lost contact with the worker"],
  ["", "no cause was recorded"],
]);

/** The display text of a hand-back or loss reason. On the wire, every worker calls itself "the node". */
export function causeText(cause: string): string {
  return CAUSE_TEXTS.get(cause) ?? cause.replace(/^the node\b/, "the worker");
}

/** The display text of an attempt's error. A handler's own message is never changed. */
export function attemptErrorText({
  outcome,
  error,
}: {
  readonly outcome: string;
  readonly error: string | null;
}): string | null {
  return !error || outcome === "failed" ? error : causeText(error);
}

/** Maximum number of tasks that a worker is assigned beyond its slots. */
export const MAX_PREFETCH = 1_000;
/** A prefetched task starts within this time of reaching its worker, or is returned. */
export const PREFETCH_WAIT_MS = 100;
/** How long a worker may start tasks after it sent a keepalive that was granted. */
export const PERMIT_MS = 800;
/** The longest permit that a worker with slow round trips can request. */
export const MAX_PERMIT_MS = 8_000;
/** The maximum time that a key or a limit waits for a handler that was aborted and has not returned. */
export const KEY_HOLD_MS = 30_000;

/** Whether the task was assigned ahead of a free slot. It may have started since. */
export function isPrefetched({ assignment }: RunningTask): boolean {
  return assignment.behindSlots !== undefined;
}

/** Most losses have nothing to do with the task, so the first one leaves it in batches. */
export const LOSSES_TO_RUN_ALONE = 2;

type Losses = Pick<Assignment, "losses" | "lapses">;

export function lossCountOf({ losses, lapses }: Losses): number {
  return losses + lapses;
}

/**
 * Whether a task of a batch type has lost a worker although it ran alone. A worker runs one such task at a time,
 * so the next loss has one suspect.
 */
export function isIsolated(task: Losses): boolean {
  return lossCountOf(task) > LOSSES_TO_RUN_ALONE;
}

/** The number of slots that the assignments use. The tasks of a batch share one. */
export function slotCountOf(assignments: readonly Pick<Assignment, "taskId" | "batch">[]): number {
  if (assignments.every(({ batch }) => batch === undefined)) return assignments.length;
  return new Set(assignments.map(({ batch, taskId }) => batch?.id ?? taskId)).size;
}

/**
 * The attempt that statistics count as started by this change. A prefetched one is counted when it
 * ends, because until then it may still be returned.
 */
export function attemptStartedBy(change: QueueChange): RunningTask | undefined {
  const running = "running" in change ? change.running : undefined;
  if (running === undefined || isPrefetched(running) === (change.kind === "assigned"))
    return undefined;
  return change.kind === "released" && change.release.unstarted === true ? undefined : running;
}
