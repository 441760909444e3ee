// Converts any error to a problem. The details of unknown errors are hidden.
import type { ServerResponse } from "node:http";
import { http } from "../../platform/network/http.js";
import type { Socket } from "node:net";
import { QueueError } from "../../contract/errors.js";
import type { Problem } from "../../gen/mesh/v1/task_service.js";
import { DEFAULT_RETRY_AFTER_MS } from "../../rpc/calls/fixed-limits.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { problemFrom } from "../../rpc/transport/status.js";
import { HttpProblem, PROBLEM_CONTENT_TYPE, problemBody } from "./problem.js";

/** The status and detail of a "malformed_request", by the error code of Fastify or Node.js. */
const MALFORMED: ReadonlyMap<unknown, readonly [number, string]> = new Map([
  ["FST_ERR_MAX_PARAM_LENGTH", [414, "an id or a name in the path is too long"]],
  ["FST_ERR_CTP_INVALID_CONTENT_LENGTH", [400, "the body length does not match Content-Length"]],
  ["FST_ERR_BAD_URL", [400, "the path is not valid percent-encoding"]],
  [
    "HPE_HEADER_OVERFLOW",
    [431, "the headers and path exceed 16 KiB: shorten them, or move data to the body"],
  ],
  ["ERR_HTTP_REQUEST_TIMEOUT", [408, "the request timed out"]],
  ["HPE_INVALID_METHOD", [400, "invalid HTTP method"]],
]);

/**
 * Converts an error to a problem. Status 500 means that the error is unexpected and must be logged.
 * @param bodyLimit the route's limit in bytes
 */
export function toProblem(error: unknown, bodyLimit?: number): HttpProblem {
  if (error instanceof HttpProblem) return error;
  if (error instanceof MeshRejection) return fromMesh(error.problem);
  if (error instanceof QueueError) return fromMesh(problemFrom(error));
  const problem = error instanceof Error ? fromFramework(error, bodyLimit) : undefined;
  return problem ?? new HttpProblem(500, "internal", "internal error; see the gateway's log");
}

/** Converts a node's Problem, keeping its status and code. */
function fromMesh(problem: Problem): HttpProblem {
  const isError = problem.httpStatus >= 400 && problem.httpStatus <= 599;
  const status = isError ? problem.httpStatus : 500;
  const fallbackMs = status === 503 ? DEFAULT_RETRY_AFTER_MS : 0;
  return new HttpProblem(status, problem.code, problem.message, {
    field: problem.field === "" ? undefined : problem.field,
    retryAfterMs: problem.retryAfterMs === 0 ? fallbackMs : problem.retryAfterMs,
  });
}

function fromFramework(
  { code, message, statusCode = 500 }: Error & { code?: unknown; statusCode?: number },
  bodyLimit: number | undefined,
): HttpProblem | undefined {
  if (code === "FST_ERR_CTP_BODY_TOO_LARGE")
    return new HttpProblem(413, "body_too_large", tooLargeMessage(bodyLimit));
  if (code === "FST_ERR_CTP_INVALID_MEDIA_TYPE") {
    const detail = "send JSON with the header Content-Type: application/json";
    return new HttpProblem(415, "unsupported_media_type", detail);
  }
  const [status, detail] = MALFORMED.get(code) ?? [statusCode, message];
  if (status < 400 || status >= 500) return undefined;
  // An error for the path of a static file has this code, or only a status.
  return typeof code === "string" && code !== "FST_STATIC_FORBIDDEN_PATH"
    ? new HttpProblem(status, "malformed_request", detail)
    : new HttpProblem(404, "unknown_route", "there is no such file");
}

function tooLargeMessage(bodyLimit: number | undefined): string {
  const limitText = bodyLimit === undefined ? "" : `: ${bodyLimit} bytes at most`;
  return `the body is too large${limitText}; reduce it, or submit the tasks separately`;
}

// Responds to malformed HTTP that never reaches a route. Only the socket is available, and it is closed after
// the response.

/** For Fastify's `clientErrorHandler`. */
export function respondToClientError(error: { readonly code?: string }, socket: Socket): void {
  if (error.code === "ECONNRESET" || !socket.writable || isResponding(socket)) {
    socket.destroy();
    return;
  }
  const [status, detail] = MALFORMED.get(error.code) ?? [400, "invalid HTTP/1.1 request"];
  const problem = new HttpProblem(status, "malformed_request", detail);
  const body = JSON.stringify(problemBody(problem));
  const head = [
    `HTTP/1.1 ${problem.status} ${http.STATUS_CODES[problem.status] ?? "Error"}`,
    `Content-Type: ${PROBLEM_CONTENT_TYPE}`,
    `Content-Length: ${Buffer.byteLength(body)}`,
    "Connection: close",
  ];
  socket.end(`${head.join("\r\n")}\r\n\r\n${body}`);
}

/** Whether a response has begun, which another one would corrupt. Node has no public API for this. */
function isResponding(socket: Socket): boolean {
  return (socket as { _httpMessage?: ServerResponse })._httpMessage?.headersSent === true;
}
