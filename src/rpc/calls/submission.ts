// Converts an application's submission to its wire format. Values that cannot be encoded are rejected here,
// because other submissions share the call. The node validates everything else and reports the field.
import { stringifyField } from "../../contract/input/json-text.js";
import { isSpanContextValid, trace } from "@opentelemetry/api";
import {
  DEPENDENCY_POLICIES,
  KEY_SCOPES,
  submitRequest,
} from "../../contract/resources/submission.js";
import { BackoffType } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { PRIORITY_BY_WORD } from "../../contract/input/request-limits.js";
import type { TraceCarrier } from "../../platform/tracing/trace-context.js";
import { checkValue } from "../../contract/task-types/standard-schema.js";
import type {
  Backoff,
  Debounce,
  Retention,
  SubmitOptions,
  TaskType,
} from "../../contract/task-types/index.js";
import { warnOfJsonLoss } from "../../contract/task-types/warnings.js";
import { invalidField } from "./client-errors.js";
import {
  DURATION,
  hasEach,
  holdTo,
  isObject,
  isOneOf,
  requireText,
  isText,
  isWhole,
  KEY,
  type Rules,
  TEXT,
  TEXTS,
  WHOLE,
  withoutNulls,
} from "./option-rules.js";
import { carrierOf } from "../../platform/tracing/propagation.js";

const BACKOFF_TYPES = { exponential: BackoffType.EXPONENTIAL, fixed: BackoffType.FIXED } as const;

export const SUBMIT_RULES: Rules<SubmitOptions> = {
  queue: TEXT,
  priority: [
    (value) => isWhole(value) || (isText(value) && isOneOf(PRIORITY_BY_WORD)(value)),
    'must be "high", "normal", "low" or a whole number from 0 to 9',
  ],
  maxAttempts: WHOLE,
  backoff: [
    hasEach("delayMs"),
    'must be an object with delayMs, such as { type: "fixed", delayMs: 1000 }',
  ],
  timeoutMs: WHOLE,
  requires: TEXTS,
  deadlineMs: DURATION,
  delayMs: DURATION,
  runAt: [
    (value) => value instanceof Date && Number.isFinite(value.getTime()),
    "must be a valid Date",
  ],
  idempotencyKey: KEY,
  uniqueKey: KEY,
  keyScope: [isOneOf(KEY_SCOPES), 'must be "mesh", "queue" or "type"'],
  debounce: [
    hasEach("key", "delayMs"),
    'must be an object with key and delayMs, such as { key: "document-17", delayMs: 2000 }',
  ],
  retention: [isObject, "must be an object, such as { completedMs: 60000 }"],
  concurrencyKey: KEY,
  metadata: [
    (value) => isObject(value) && Object.values(value).every(isText),
    'must be an object of strings, such as { order: "1042" }',
  ],
  after: TEXTS,
  onDependencyFailure: [isOneOf(DEPENDENCY_POLICIES), 'must be "cancel" or "run"'],
  traceparent: TEXT,
  tracestate: TEXT,
};

const DEBOUNCE_RULES: Rules<Debounce> = { key: KEY, delayMs: DURATION, maxDelayMs: DURATION };
const RETENTION_RULES: Rules<Retention> = { completedMs: DURATION, deadMs: DURATION };

const BACKOFF_RULES: Rules<Backoff> = {
  type: [isOneOf(BACKOFF_TYPES), 'must be "exponential" or "fixed"'],
  delayMs: WHOLE,
  maxMs: WHOLE,
  jitter: [(value) => typeof value === "number", "must be a number from 0 to 1"],
};

/**
 * Builds the wire request for one submission, without an ID.
 * @throws RefusedError "invalid_field"
 */
export function submissionOf(type: string, data: string, given: SubmitOptions): SubmitTaskRequest {
  requireText("type", type);
  const options = withoutNulls(given);
  holdTo(SUBMIT_RULES, options);
  warnOfJsonLoss(type, "metadata", options.metadata);
  const backoff = options.backoff && withoutNulls(options.backoff);
  if (backoff !== undefined) holdTo(BACKOFF_RULES, backoff, "backoff.");
  if (options.debounce) holdTo(DEBOUNCE_RULES, withoutNulls(options.debounce), "debounce.");
  if (options.retention) holdTo(RETENTION_RULES, withoutNulls(options.retention), "retention.");
  const carrier: TraceCarrier =
    options.traceparent === undefined ? activeTrace() : { traceparent: options.traceparent };
  return submitRequest(options, {
    type,
    data,
    runAtMs: options.runAt?.getTime(),
    backoff: backoff && {
      type: BACKOFF_TYPES[backoff.type ?? "exponential"],
      delayMs: backoff.delayMs,
      maxMs: backoff.maxMs ?? 0,
      jitter: backoff.jitter ?? 0,
    },
    idempotencyKey: options.idempotencyKey ?? "",
    traceparent: carrier.traceparent,
    tracestate: options.tracestate ?? carrier.tracestate,
  });
}

/**
 * Serializes task data as JSON and validates it against its schema in the form that the worker will read.
 * @throws RefusedError "invalid_field" with the path in the data
 */
export async function dataTextOf(
  name: string,
  data: unknown,
  type: TaskType | undefined,
): Promise<string> {
  const text = jsonOf(data, "data");
  warnOfJsonLoss(name, "data", data);
  if (type?.data === undefined) return text;
  const checked = await checkValue(type.data, JSON.parse(text));
  if (checked.kind === "value") return text;
  const field = checked.path === "" ? "data" : `data.${checked.path}`;
  throw invalidField(field, `does not match its schema: ${checked.message}`);
}

/** @throws RefusedError "invalid_field" */
export function jsonOf(data: unknown, field: string): string {
  try {
    const text = stringifyField(field, data ?? null);
    if (text !== undefined) return text;
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    throw invalidField(field, `cannot be serialized as JSON: ${reason}`, error);
  }
  throw invalidField(field, `cannot be serialized as JSON: it is a ${typeof data}`);
}

/**
 * The trace context of the active span, which becomes the parent of the task's spans. Empty without an
 * OpenTelemetry SDK.
 */
function activeTrace(): TraceCarrier {
  const context = trace.getActiveSpan()?.spanContext();
  return context === undefined || !isSpanContextValid(context)
    ? { traceparent: "" }
    : carrierOf(context);
}
