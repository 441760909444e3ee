// What the calls of a client end with where they do not end with an answer.
import { MeshRefusal } from "../calls/mesh-refusal.js";
import type { Task } from "./task.js";

/** What can be done about each kind of error, where what the mesh says of it leaves that open. */
const REMEDIES = {
  invalid_field: "",
  unknown_type: "start a node whose handlers have it, or correct the name",
  not_found: "check the id: a task is removed some time after its end",
  gone: "",
  already_ended: "nothing is left to be cancelled",
  not_retryable: "",
  invalid_cursor: "",
  too_many_items: "",
  key_reused: "use another key",
  unauthenticated: "connect with the token or the certificate that it asks for",
  forbidden: "",
  rate_limited: "make fewer calls, or ask whoever runs the mesh for more",
  no_leader: "a majority of the nodes must run and reach one another",
  no_node: "name an address at which a node can be reached from here",
  wrong_node: "name nodes of one mesh",
  overloaded: "await what is under way before you ask for more",
  redis_unavailable: "try again once it answers the nodes",
  not_upgraded: "",
  /** The task is encrypted with a key that the node lacks. */
  unopened: "",
  outcome_unknown: "with an idempotencyKey a task can be submitted again and is one task",
  expired: "",
  events_gone: "list the tasks to see how they stand, and watch from now on",
  internal: "the log of the node says more",
  /** The time of a call was up. */
  timed_out: "",
  /** The client was closed. */
  closed: "connect anew",
  /** The awaited task has used up its attempts, or its deadline has passed. */
  dead: "its history says what became of each attempt; retry() runs it again",
  /** The awaited task was cancelled. */
  cancelled: "retry() runs it again",
} as const;

/** As over HTTP, and a few that only a client has: docs/guide/client.md. */
export type ErrorCode = keyof typeof REMEDIES;

export interface ErrorDetails {
  /** The field at fault. */
  readonly field?: string | undefined;
  /** When to try again, in milliseconds. */
  readonly retryAfterMs?: number | undefined;
  readonly cause?: unknown;
}

/** What every error of a client is. Its message says what is wrong and what can be done about it. */
export class TaskmeshError extends Error {
  override readonly name: string = "TaskmeshError";
  readonly code: ErrorCode;
  /** The field at fault, such as `data.to`; undefined where none is. */
  readonly field: string | undefined;
  /** When to try again, in milliseconds; undefined where that is not known, or does not help. */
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

/** What was asked for cannot be done, however often it is tried. */
export class RefusedError extends TaskmeshError {
  override readonly name = "RefusedError";
}

/** Nobody could do it at this moment: tried again later, it may succeed. */
export class UnavailableError extends TaskmeshError {
  override readonly name = "UnavailableError";
}

/** The task that was waited for has ended without a result: `code` is `dead` or `cancelled`. */
export class TaskFailedError extends TaskmeshError {
  override readonly name = "TaskFailedError";

  constructor(readonly task: Task) {
    const { id, type, error } = task;
    const isDead = task.status === "dead";
    const reason = error === null ? "" : `: ${error.name}: ${error.message}`;
    const end = isDead ? `is dead${reason}` : "was cancelled";
    super(isDead ? "dead" : "cancelled", `task ${id} (${type}) ${end}`);
  }
}

/** A field that the client itself refuses. @param rule to stand behind its name */
export function invalidField(field: string, rule: string, cause?: unknown): RefusedError {
  return new RefusedError("invalid_field", `${field} ${rule}`, { field, cause });
}

const isErrorCode = (code: string): code is ErrorCode => Object.hasOwn(REMEDIES, code);

/** What a caller is told of an error: a refusal of the mesh in the client's words, any other as it is. */
export function errorFrom(error: unknown): unknown {
  if (!(error instanceof MeshRefusal)) return error;
  const { code, message, field, httpStatus, retryAfterMs } = error.problem;
  const known = isErrorCode(code) ? code : "internal";
  const details = {
    field: field === "" ? undefined : field,
    retryAfterMs: retryAfterMs === 0 ? undefined : retryAfterMs,
    cause: error,
  };
  if (httpStatus < 500 && httpStatus !== 429) return new RefusedError(known, message, details);
  return new UnavailableError(known, message, details);
}
