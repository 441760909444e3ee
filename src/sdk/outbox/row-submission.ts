// Converts a row to an idempotent submission.
import { parseInstant } from "../../contract/input/date-time.js";
import { isUlid } from "../../contract/input/identifiers.js";
import type { SubmitOptions } from "../../contract/task-types/index.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { isObject } from "../../rpc/calls/option-rules.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import { MAX_BYTES, type Row } from "./table.js";

/** @throws RefusedError "invalid_field" */
export function submissionOfRow(row: Row): SubmitTaskRequest {
  const { id, type, data, bytes, ageMs } = row;
  if (bytes > MAX_BYTES) {
    const rule = `and options must have at most ${MAX_BYTES} bytes; store the value elsewhere and pass a reference`;
    throw invalidField("data", rule);
  }
  if (!isUlid(id)) throw invalidField("id", "must be a ULID; omit the column to generate one");
  const request = submissionOf(type, data, optionsOf(row));
  request.id = id;
  // The key outlives the task, which retention may remove before a relay resends the row.
  request.idempotencyKey ||= `outbox:${id}`;
  if (request.delayMs !== undefined)
    request.delayMs = Math.max(0, request.delayMs - Math.max(0, ageMs));
  return request;
}

function optionsOf({ options }: Row): SubmitOptions {
  const storedOptions: unknown = JSON.parse(options) ?? {};
  if (!isObject(storedOptions)) throw invalidField("options", "must be a JSON object");
  const { runAt, traceparent } = storedOptions as { runAt?: unknown; traceparent?: string | null };
  // Without a traceparent, the task would join whatever span was active when the relay started.
  return { ...storedOptions, runAt: dateOf(runAt), traceparent: traceparent ?? "" };
}

function dateOf(runAt: unknown): Date | undefined {
  if (runAt === undefined || runAt === null) return undefined;
  const parsed = parseInstant(typeof runAt === "string" || typeof runAt === "number" ? runAt : "");
  if (parsed.kind === "refused") throw invalidField("runAt", parsed.reason);
  return new Date(parsed.atMs);
}
