// The catalogue of the queue's errors. The HTTP and gRPC layers map these codes to statuses and never add their
// own.

/** Stable codes; clients may rely on them. */
export type QueueErrorCode =
  /** A field is missing, of the wrong type or out of range; `field` names it. */
  | "invalid_field"
  /** No worker has declared the task's type. */
  | "unknown_type"
  | "not_found"
  /** Fault injection requires `chaos.enabled`. */
  | "chaos_disabled"
  /** The last active node cannot be drained. */
  | "last_worker"
  /** Only a dead or cancelled task can be retried. */
  | "not_retryable"
  /** The task is running, the edit does not apply to a suspended task, or `ifRevision` is outdated. */
  | "not_editable"
  /** The task is unfinished, or another task still needs it. */
  | "not_deletable"
  /** The task or attempt has already finished. */
  | "already_ended"
  /** The task or log entry existed but has been removed. */
  | "gone"
  | "invalid_cursor"
  | "too_many_items"
  /** No leader with a quorum was found in time. */
  | "no_leader"
  /** A capacity limit was reached. */
  | "overloaded"
  /** The call requires Redis, which is unavailable. */
  | "redis_unavailable"
  /** A node runs the previous release, which does not support `field`. */
  | "not_upgraded"
  /** The call was forwarded to a node that is not the leader. */
  | "not_leader"
  /** The call was meant for another mesh or node: the caller has a wrong address. */
  | "wrong_node"
  /** The worker opened a newer stream, which replaces this one. */
  | "superseded"
  /** The call requires a valid token or certificate. */
  | "unauthenticated"
  /** The caller is authenticated but lacks permission. */
  | "forbidden"
  /** The caller exceeded its rate limit. */
  | "rate_limited"
  /** The requested changes are no longer retained; `oldestIndex` is the oldest available. */
  | "events_gone"
  /** The call arrived after its expiry, in log time, and had no effect. */
  | "expired"
  /** The idempotency key, or the name or ID of an event, was already used for a different request. */
  | "key_reused"
  /** The response was lost, so the call may have succeeded. Retry with the same idempotency key. */
  | "outcome_unknown";

export interface QueueErrorOptions {
  readonly field?: string;
  /** How long to wait before retrying. */
  readonly retryAfterMs?: number | undefined;
  /** For "events_gone": the oldest log index that can still be watched. */
  readonly oldestIndex?: number;
  /** The current log time, if the call's expiry conflicts with it. */
  readonly logTimeMs?: number;
  readonly cause?: unknown;
}

/** Thrown by queue operations for any rejection that the caller can act on. */
export class QueueError extends Error {
  override readonly name = "QueueError";
  readonly field: string | undefined;
  readonly retryAfterMs: number | undefined;
  readonly oldestIndex: number | undefined;
  readonly logTimeMs: number | undefined;

  constructor(
    readonly code: QueueErrorCode,
    message: string,
    options: QueueErrorOptions = {},
  ) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.field = options.field;
    this.retryAfterMs = options.retryAfterMs;
    this.oldestIndex = options.oldestIndex;
    this.logTimeMs = options.logTimeMs;
  }
}

/**
 * @param rule the requirement, worded to follow the field name
 * @throws QueueError "invalid_field"
 */
export function requireThat(condition: boolean, field: string, rule: string): void {
  if (!condition) throw new QueueError("invalid_field", `${field} ${rule}`, { field });
}

/** The error from a leader whose term has ended. The caller must retry with the next leader. */
export function notLeaderError(): QueueError {
  return new QueueError("not_leader", "this node is no longer the leader");
}

/** The error for a call that expired in log time. Both arguments are milliseconds since the epoch. */
export function expiredError(expiresAtMs: number, nowMs: number): QueueError {
  return new QueueError(
    "expired",
    `the call arrived ${nowMs - expiresAtMs} ms after its expiry (in log time) and had no effect; if it was not ` +
      "delayed that long, correct the sender's clock",
    { logTimeMs: nowMs },
  );
}

export function attemptFinishedError(taskId: string, fence: number): QueueError {
  const message = `task ${taskId} has no running attempt with fence ${fence}: stop its handler`;
  return new QueueError("already_ended", message, { field: "fence" });
}

/** A task that is hidden from the caller must get the same error as one that does not exist. */
export function taskNotFound(id: string): QueueError {
  const remedy = "check the id: finished tasks are removed after the retention period";
  return new QueueError("not_found", `there is no task ${id}; ${remedy}`, { field: "id" });
}

/** @param subject such as `queue "mail"` */
export function queueForbidden(
  subject: string,
  allowed: readonly string[],
  field: string,
): QueueError {
  const remedy = `use a token whose scope lists it, or one of these queues: ${allowed.join(", ")}`;
  return new QueueError("forbidden", `permission denied for ${subject}; ${remedy}`, { field });
}

/** The `field` of an "overloaded" read that has to wait for other large reads. Clients repeat it. */
export const LARGE_READ_FIELD = "size";
