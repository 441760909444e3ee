// Converts any error to a problem. The details of unknown errors are hidden.
import { type ServerResponse, STATUS_CODES } from "node:http";
import type { Socket } from "node:net";
import type { Problem } from "../../gen/mesh/v1/task_service.js";
import { DEFAULT_RETRY_AFTER_MS } from "../../rpc/calls/fixed-limits.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { HttpProblem, PROBLEM_CONTENT_TYPE, problemBody } from "./problem.js";

interface FrameworkError {
  readonly code: string;
  readonly message: string;
  readonly statusCode: number | undefined;
}

/**
 * Converts an error to a problem. Status 500 means that the error is unexpected and must be logged.
 * @param bodyLimit the route's limit in bytes
 */
export function toProblem(error: unknown, bodyLimit?: number): HttpProblem {
  if (error instanceof HttpProblem) return error;
  if (error instanceof MeshRejection) return fromMesh(error.problem);
  const fastifyError = frameworkError(error);
  if (fastifyError !== undefined) {
    const problem = fromFramework(fastifyError, bodyLimit);
    if (problem !== undefined) return problem;
  }
  return new HttpProblem(500, "internal", "internal error; see the gateway's log");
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

function frameworkError(error: unknown): FrameworkError | undefined {
  if (!(error instanceof Error)) return undefined;
  const statusCode =
    "statusCode" in error && typeof error.statusCode === "number" ? error.statusCode : undefined;
  const code = "code" in error && typeof error.code === "string" ? error.code : "";
  return { code, message: error.message, statusCode };
}

function fromFramework(
  { code, message, statusCode }: FrameworkError,
  bodyLimit: number | undefined,
): HttpProblem | undefined {
  switch (code) {
    case "FST_ERR_CTP_BODY_TOO_LARGE":
      return new HttpProblem(413, "body_too_large", tooLargeMessage(bodyLimit));
    case "FST_ERR_MAX_PARAM_LENGTH":
      return new HttpProblem(414, "malformed_request", "an id or a name in the path is too long");
    case "FST_ERR_CTP_INVALID_MEDIA_TYPE":
      return new HttpProblem(
        415,
        "unsupported_media_type",
        "send JSON with the header Content-Type: application/json",
      );
    case "FST_ERR_CTP_INVALID_CONTENT_LENGTH":
      return new HttpProblem(
        400,
        "malformed_request",
        "the body length does not match Content-Length",
      );
    case "FST_ERR_BAD_URL":
      return new HttpProblem(400, "malformed_request", "the path is not valid percent-encoding");
    case "":
      // Errors for static file paths have only a status.
      return statusCode !== undefined && statusCode >= 400 && statusCode < 500
        ? new HttpProblem(404, "unknown_route", "there is no such file")
        : undefined;
    default:
      return statusCode !== undefined && statusCode >= 400 && statusCode < 500
        ? new HttpProblem(statusCode, "malformed_request", message)
        : undefined;
  }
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
  const problem = problemOf(error.code);
  const body = JSON.stringify(problemBody(problem));
  const head = [
    `HTTP/1.1 ${problem.status} ${STATUS_CODES[problem.status] ?? "Error"}`,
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

function problemOf(code: string | undefined): HttpProblem {
  switch (code) {
    case "HPE_HEADER_OVERFLOW":
      return new HttpProblem(
        431,
        "malformed_request",
        "the headers and path exceed 16 KiB: shorten them, or move data to the body",
      );
    case "ERR_HTTP_REQUEST_TIMEOUT":
      return new HttpProblem(408, "malformed_request", "the request timed out");
    case "HPE_INVALID_METHOD":
      return new HttpProblem(400, "malformed_request", "invalid HTTP method");
    default:
      return new HttpProblem(400, "malformed_request", "invalid HTTP/1.1 request");
  }
}
