// The response to a submission, and the request headers that contribute to it.
import { differences } from "../../contract/resources/duplicates.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { unclosedTaskJson } from "../../contract/resources/task.js";
import type { FastifyRequest } from "fastify";
import { parseTraceparent } from "../../platform/tracing/trace-context.js";
import type { RouteContext } from "../routes/context.js";
import { idempotencyKeyOf } from "../http/idempotency.js";
import type { SubmissionContext } from "./submission-schema.js";
import { limitTracestate } from "../../contract/input/tracestate.js";

/**
 * Serializes the submitted task with its `durability`. It adds `differs` if the key returned an existing task
 * that does not match the request. Every response follows a quorum sync, so there is no weaker durability
 * level.
 */
export function submittedJson(
  { task: returnedTask, created, index }: SubmitTaskResponse,
  request: SubmitTaskRequest,
): string {
  const task = requirePresent(returnedTask);
  const differs = created ? [] : differences(task, request);
  const differsJson = differs.length === 0 ? "" : `,"differs":${JSON.stringify(differs)}`;
  return `${unclosedTaskJson(task)},"durability":{"level":"quorum","index":${index}}${differsJson}}`;
}

// Reads the request headers that contribute to a submission.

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
