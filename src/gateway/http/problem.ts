// Problem details (RFC 9457), the format of every error response of the gateway.
import { http } from "../../platform/network/http.js";

export const PROBLEM_CONTENT_TYPE = "application/problem+json; charset=utf-8";

export interface FieldError {
  /** Path such as `backoff.delayMs`; empty for the body itself. */
  readonly field: string;
  readonly message: string;
}

export interface ProblemOptions {
  readonly field?: string | undefined;
  /** All field errors of the request, if there are several. */
  readonly errors?: readonly FieldError[] | undefined;
  readonly retryAfterMs?: number | undefined;
  /** The supported methods, for 405. */
  readonly allow?: readonly string[] | undefined;
}

/** Thrown by a route to respond with a problem. */
export class HttpProblem extends Error {
  override readonly name = "HttpProblem";

  constructor(
    readonly status: number,
    readonly code: string,
    readonly detail: string,
    readonly options: ProblemOptions = {},
  ) {
    super(detail);
  }
}

/** Combines field errors into one problem that names the first and lists all. */
export function invalidFields(errors: readonly FieldError[]): HttpProblem {
  const first = errors[0] ?? { field: "", message: "invalid" };
  const suffix = errors.length > 1 ? ` (and ${errors.length - 1} more)` : "";
  const detail = `${first.field === "" ? "the body" : first.field}: ${first.message}${suffix}`;
  return new HttpProblem(422, "invalid_field", detail, { field: first.field, errors });
}

export function invalidField(field: string, message: string): HttpProblem {
  return invalidFields([{ field, message }]);
}

/** A 503 that the client may retry after a second. */
export function unavailableProblem(code: string, detail: string): HttpProblem {
  return new HttpProblem(503, code, detail, { retryAfterMs: 1_000 });
}

/** For an aborted request. Unless the gateway is stopping, its client has already disconnected. */
export function stoppingProblem(): HttpProblem {
  return unavailableProblem("stopping", "the gateway is stopping; use another one");
}

/** The JSON body of a problem. `instance` is the requested path. */
export function problemBody(problem: HttpProblem, instance?: string): Record<string, unknown> {
  const { status, code, detail, options } = problem;
  return {
    type: `urn:taskmesh:problem:${code}`,
    title: http.STATUS_CODES[status] ?? "Error",
    status,
    detail,
    code,
    ...(options.field === undefined || options.field === "" ? {} : { field: options.field }),
    ...(options.errors === undefined ? {} : { errors: options.errors }),
    ...(instance === undefined ? {} : { instance }),
  };
}

/** The Retry-After value in whole seconds, at least 1. Undefined if retrying does not help. */
export function retryAfterSeconds(problem: HttpProblem): number | undefined {
  const { retryAfterMs } = problem.options;
  if (retryAfterMs === undefined || retryAfterMs <= 0) return undefined;
  return Math.max(1, Math.ceil(retryAfterMs / 1_000));
}
