// Converts a row to an idempotent submission.
import { parseInstant } from "../../contract/input/date-time.js";
import { isUlid } from "../../contract/input/identifiers.js";
import type { SubmitOptions } from "../../contract/task-types/index.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { isObject } from "../../rpc/calls/option-rules.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import { DECLARED_ENTRY } from "./schema.js";
import { MAX_BYTES, type Row } from "./table.js";

/** The Python SDK's relative `expires`, in seconds. A worker adds it to the task's creation time. */
const EXPIRES_IN = "celery.expires_in";
/**
 * The mesh accepts only a deadline that is after the start. An overdue task gets a start that is late enough to
 * need a log entry of its own, and a deadline that passes while that entry is committed.
 */
const OVERDUE = { runAtMs: undefined, delayMs: 1_000, deadlineMs: 1_001 } as const;

/**
 * @param endsBurst whether the table has no later row with the same debounce key
 * @throws RefusedError "invalid_field"
 */
export function submissionOfRow(row: Row, endsBurst: boolean): SubmitTaskRequest {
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
  const entries = request.tracestate?.split(",");
  if (entries?.pop() === DECLARED_ENTRY) {
    request.acceptsUnknownType = true;
    request.tracestate = entries.join() || undefined;
  }
  subtractAge(request, Math.max(0, ageMs), endsBurst);
  return request;
}

/** Makes relative times count from the insert. Invalid ones are left for the mesh to reject. */
function subtractAge(request: SubmitTaskRequest, ageMs: number, endsBurst: boolean): void {
  const { delayMs, deadlineMs = Infinity, debounce, metadata } = request;
  if (deadlineMs <= (delayMs ?? 0) || (debounce?.maxDelayMs ?? Infinity) < (debounce?.delayMs ?? 0))
    return;
  if (delayMs !== undefined) request.delayMs = Math.max(0, delayMs - ageMs);
  // An overdue task would have released its unique key, so it must not absorb a later row.
  if (deadlineMs <= ageMs) Object.assign(request, OVERDUE, { uniqueKey: "" });
  else if (request.deadlineMs !== undefined) request.deadlineMs -= ageMs;
  // An earlier row keeps its whole delay, or its task would start before the next row could replace it.
  if (debounce !== undefined && endsBurst) {
    debounce.delayMs = Math.max(0, debounce.delayMs - ageMs);
    debounce.maxDelayMs &&= Math.max(0, debounce.maxDelayMs - ageMs);
  }
  const expiresInSeconds = Number(metadata[EXPIRES_IN]);
  if (Number.isFinite(expiresInSeconds))
    metadata[EXPIRES_IN] = (expiresInSeconds - ageMs / 1_000).toFixed(3);
}

function optionsOf({ options }: Row): SubmitOptions {
  const storedOptions: unknown = JSON.parse(options) ?? {};
  if (!isObject(storedOptions)) throw invalidField("options", "must be a JSON object");
  const { runAt, traceparent } = storedOptions as { runAt?: unknown; traceparent?: string | null };
  // Without a traceparent, the task would join whatever span was active when the relay started.
  return Object.assign(storedOptions, { runAt: dateOf(runAt), traceparent: traceparent ?? "" });
}

function dateOf(runAt: unknown): Date | undefined {
  if (runAt === undefined || runAt === null) return undefined;
  const parsed = parseInstant(typeof runAt === "string" || typeof runAt === "number" ? runAt : "");
  if (parsed.kind === "refused") throw invalidField("runAt", parsed.reason);
  return new Date(parsed.atMs);
}
