// Classifies a failed call as certainly not executed, possibly executed, or rejected. All callers share this
// logic, because a wrong classification duplicates or drops work.
import { status } from "@grpc/grpc-js";

import type { Problem } from "../../gen/mesh/v1/task_service.js";
import { QueueError } from "../../contract/errors.js";
import { isServiceError, problemFrom, problemOf, localProblem } from "./status.js";

/** The effect of repeating a call: "none" for a read, "same" for an idempotent write. */
export type RepeatEffect = "none" | "same";

/** How an attempt failed. */
export type CallFailure =
  /**
   * Certainly not executed. The call was never sent, or the node was not the leader, found no leader or was the
   * wrong node. `problem` is undefined if no node was reached.
   */
  | { readonly kind: "not-done"; readonly problem: Problem | undefined; readonly error: unknown }
  /** Possibly executed. The response was lost. */
  | { readonly kind: "lost"; readonly error: unknown }
  | { readonly kind: "refused"; readonly problem: Problem; readonly error: unknown };

export type CallOutcome<Response> =
  { readonly kind: "answered"; readonly response: Response } | CallFailure;

/** @param error the error from a node's operation or from a call to a node */
export function failureOf(error: unknown): CallFailure {
  const problem = error instanceof QueueError ? problemFrom(error) : problemOf(error);
  if (problem !== undefined) return failureOfProblem(problem, error);
  const refused = (problem: Problem): CallFailure => ({ kind: "refused", problem, error });
  if (!isServiceError(error)) return refused(problemFrom(error));
  if (error.details.includes("HTTP status code 413")) {
    const message = `a proxy rejected the request as too large (HTTP 413); ${PROXY_LIMIT_HINT}`;
    return refused(localProblem(message, BODY_TOO_LARGE, 413));
  }
  switch (error.code) {
    // gRPC or a proxy reports these if the response was lost. They also cover a Problem that this version
    // cannot decode, such as "outcome_unknown" (ABORTED).
    case status.UNAVAILABLE:
    case status.DEADLINE_EXCEEDED:
    case status.CANCELLED:
    case status.ABORTED:
    case status.UNKNOWN:
    case status.INTERNAL:
    case status.DATA_LOSS:
      return { kind: "lost", error };
    case status.UNIMPLEMENTED: {
      const message = "the node does not support this call; upgrade every node of the mesh";
      return refused(problemFrom(new QueueError("not_upgraded", message)));
    }
    default:
      // No node of this version sends this status. Its text goes to the log, not to the client.
      return refused(localProblem(`the node returned gRPC status ${status[error.code]}`));
  }
}

/**
 * Whether a rejection is transient, such as "overloaded". A transient rejection says nothing about an earlier
 * attempt whose response was lost. An invalid request would have been rejected then too.
 */
export function isTransient({ httpStatus }: Problem): boolean {
  return httpStatus >= 500 || httpStatus === 429;
}

/** Whether no connection could be made. */
export function isUnreachable(outcome: CallOutcome<unknown>): boolean {
  return outcome.kind === "not-done" && outcome.problem === undefined;
}

/** What gRPC appends to a connection error when it knows no cause. */
const EMPTY_DETAILS = / Last error: (undefined|null)\.?| Resolution note: $/g;

export const BODY_TOO_LARGE = "body_too_large";
export const PROXY_LIMIT_HINT =
  "raise the proxy's limit on the size or duration of a request (in nginx, client_max_body_size)";

/** Describes why a call failed, for logs and operators. Prefers the node's own message. */
export function reasonOf(error: unknown): string {
  if (!isServiceError(error)) return error instanceof Error ? error.message : String(error);
  return problemOf(error)?.message ?? error.details.replace(EMPTY_DETAILS, "");
}

function failureOfProblem(problem: Problem, error: unknown): CallFailure {
  switch (problem.code) {
    case "not_leader":
    case "no_leader":
    case "wrong_node":
      return { kind: "not-done", problem, error };
    case "outcome_unknown":
      return { kind: "lost", error };
    default:
      return { kind: "refused", problem, error };
  }
}
