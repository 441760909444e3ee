// The errors that client calls can fail with.
import { itemField, itemMessage } from "../../contract/input/atomic-batch.js";
import { withMismatch } from "../transport/tls-mismatch.js";
import { MeshRejection } from "./mesh-rejection.js";
import type { Task } from "../../contract/task-types/task.js";

/** The remedy appended to each error code's message. Empty if the mesh's message is sufficient. */
const REMEDIES = {
  invalid_field: "",
  unknown_type: "",
  not_found: "",
  gone: "",
  not_editable: "",
  not_deletable: "",
  already_ended: "",
  not_retryable: "",
  invalid_cursor: "",
  too_many_items: "",
  /** A proxy in front of the nodes rejected the request. */
  body_too_large: "",
  key_reused: "",
  unauthenticated: "connect with a valid token or certificate",
  forbidden: "",
  rate_limited: "make fewer calls, or ask the operator to raise the limit",
  no_leader: "a majority of the nodes must be running and able to reach each other",
  no_node: "check that a node is running and reachable from this machine",
  wrong_node: "list only nodes of the same mesh",
  overloaded: "retry later, or make fewer calls at a time",
  redis_unavailable: "try again when Redis is available",
  not_upgraded: "",
  /** The task is encrypted with a key that the node lacks. */
  unopened: "",
  outcome_unknown: "set an idempotencyKey to resubmit without creating a duplicate",
  expired: "",
  events_gone: "list the tasks to get their current state, then start a new watch",
  internal: "see the node's log for details",
  /** The call timed out. */
  timed_out: "",
  /** The client was closed. */
  closed: "create a new client with connect()",
  /** The awaited task has used up its attempts, or its deadline has passed. */
  dead: "its history shows the outcome of each attempt; retry() runs it again",
  /** The awaited task was cancelled. */
  cancelled: "retry() runs it again",
} as const;

/** The HTTP API's error codes plus a few client-only codes. See docs/guide/client.md. */
export type ErrorCode = keyof typeof REMEDIES;

export interface ErrorDetails {
  /** The invalid field. */
  readonly field?: string | undefined;
  /** Suggested retry delay in milliseconds. */
  readonly retryAfterMs?: number | undefined;
  readonly cause?: unknown;
}

/** Base class of all client errors. The message describes the problem and its remedy. */
export class TaskmeshError extends Error {
  override readonly name: string = "TaskmeshError";
  readonly code: ErrorCode;
  /** The invalid field, if any, such as `data.to`. */
  readonly field: string | undefined;
  /** Suggested retry delay in milliseconds; undefined if unknown or if retrying will not help. */
  readonly retryAfterMs: number | undefined;

  constructor(code: ErrorCode, message: string, details: ErrorDetails = {}) {
    const remedy = REMEDIES[code];
    super(
      remedy === "" ? message : `${message}; ${remedy}`,
      details.cause === undefined ? undefined : { cause: details.cause },
    );
    this.code = code;
    this.field = details.field;
    this.retryAfterMs = details.retryAfterMs;
  }
}

/** The request was rejected. Retrying it unchanged will not help. */
export class RefusedError extends TaskmeshError {
  override readonly name = "RefusedError";
}

/** A temporary failure. The call may succeed if retried later. */
export class UnavailableError extends TaskmeshError {
  override readonly name = "UnavailableError";
}

/** The awaited task finished without a result. `code` is `dead` or `cancelled`. */
export class TaskFailedError extends TaskmeshError {
  override readonly name = "TaskFailedError";

  constructor(readonly task: Task) {
    const { id, type, error } = task;
    const isDead = task.status === "dead";
    const reason = error === null ? "" : `: ${error.name}: ${error.message}`;
    const outcome = isDead ? `is dead${reason}` : "was cancelled";
    super(isDead ? "dead" : "cancelled", `task ${id} (${type}) ${outcome}`);
  }
}

/**
 * Creates the error for a field that the client rejects locally.
 * @param rule text that follows the field name in the message
 */
export function invalidField(field: string, rule: string, cause?: unknown): RefusedError {
  return new RefusedError("invalid_field", `${field} ${rule}`, { field, cause });
}

/** Turns the error of one item into that of its atomic batch. Other errors are returned unchanged. */
export function atomicItemError(position: number, error: unknown): unknown {
  if (!(error instanceof RefusedError)) return error;
  const details = { field: itemField(position, error.field), cause: error };
  return new RefusedError(error.code, itemMessage(position, error.message), details);
}

const isErrorCode = (code: string): code is ErrorCode => Object.hasOwn(REMEDIES, code);

/** Converts a MeshRejection to a client error. Returns any other error unchanged. */
export function toClientError(error: unknown): unknown {
  if (!(error instanceof MeshRejection)) return error;
  const { code, field, httpStatus, retryAfterMs } = error.problem;
  const message = withMismatch(error.problem.message, error.cause);
  const knownCode = isErrorCode(code) ? code : "internal";
  const details = {
    field: field === "" ? undefined : field,
    retryAfterMs: retryAfterMs === 0 ? undefined : retryAfterMs,
    cause: error,
  };
  if (httpStatus < 500 && httpStatus !== 429) return new RefusedError(knownCode, message, details);
  return new UnavailableError(knownCode, message, details);
}
