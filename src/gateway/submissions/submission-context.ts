// Reads the request headers that contribute to a submission.
import type { FastifyRequest } from "fastify";
import { parseTraceparent } from "../../platform/tracing/trace-context.js";
import type { RouteContext } from "../routes/context.js";
import { idempotencyKeyOf } from "../http/idempotency.js";
import type { SubmissionContext } from "./submission-schema.js";
import { limitTracestate } from "../../contract/input/tracestate.js";

/** @throws HttpProblem 422 for an invalid Idempotency-Key */
export function submissionContext(
  request: FastifyRequest,
  config: RouteContext["config"],
): SubmissionContext {
  return {
    backoff: config.retries.backoff,
    idempotencyKey: idempotencyKeyOf(request),
    traceparent: traceparentOf(request),
    tracestate: limitTracestate(request.headers["tracestate"]?.toString()),
  };
}

function traceparentOf(request: FastifyRequest): string | undefined {
  const value = request.headers["traceparent"];
  return typeof value === "string" && parseTraceparent(value) ? value : undefined;
}
