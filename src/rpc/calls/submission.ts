// Converts an application's submission to its wire format. Values that cannot be encoded are rejected here,
// because other submissions share the call. The node validates everything else and reports the field.
import { stringifyField } from "../../contract/input/json-text.js";
import { defaultsOf } from "../../contract/input/type-defaults.js";
import {
  DEPENDENCY_POLICIES,
  KEY_SCOPES,
  PARENT_POLICIES,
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
  TaskTypes,
} from "../../contract/task-types/index.js";
import { isDefined } from "../../contract/task-types/define-tasks.js";
import { invalidField } from "./client-errors.js";
import {
  DURATION,
  hasAll,
  validateOptions,
  isObject,
  isOneOf,
  requireString,
  isString,
  isUint32,
  KEY,
  type Rule,
  type Rules,
  STRING,
  STRINGS,
  UINT32,
  withoutNulls,
  DATE,
} from "./option-rules.js";
import { activeTrace } from "../../platform/tracing/application-tracing.js";

const BACKOFF_TYPES = { exponential: BackoffType.EXPONENTIAL, fixed: BackoffType.FIXED } as const;

/** An empty key is usually a missing ID. On the wire, it would be no key. */
const TASK_KEY: Rule = [(value) => value !== "" && KEY[0](value), `${KEY[1]}, and not empty`];

export const SUBMIT_RULES: Rules<SubmitOptions> = {
  queue: STRING,
  priority: [
    (value) => isUint32(value) || isOneOf(PRIORITY_BY_WORD)(value),
    'must be "high", "normal", "low" or a whole number from 0 to 9',
  ],
  maxAttempts: UINT32,
  backoff: [
    hasAll("delayMs"),
    'must be an object with delayMs, such as { type: "fixed", delayMs: 1000 }',
  ],
  timeoutMs: UINT32,
  requires: STRINGS,
  deadlineMs: DURATION,
  delayMs: DURATION,
  runAt: DATE,
  idempotencyKey: TASK_KEY,
  uniqueKey: TASK_KEY,
  keyScope: [isOneOf(KEY_SCOPES), 'must be "mesh", "queue" or "type"'],
  debounce: [
    hasAll("key", "delayMs"),
    'must be an object with key and delayMs, such as { key: "document-17", delayMs: 2000 }',
  ],
  retention: [isObject, "must be an object, such as { completedMs: 60000 }"],
  concurrencyKey: KEY,
  uses: [
    (value) =>
      isObject(value) && !(Symbol.iterator in value) && Object.values(value).every(isUint32),
    "must be a plain object of whole numbers, such as { llm: 900 }",
  ],
  metadata: [
    (value) =>
      isObject(value) && !(Symbol.iterator in value) && Object.values(value).every(isString),
    'must be a plain object of strings, such as { order: "1042" }',
  ],
  onDead: [(value) => isString(value) && value !== "", "must be the name of a task type"],
  onParentFailure: [isOneOf(PARENT_POLICIES), 'must be "cancel" or "run"'],
  after: STRINGS,
  onDependencyFailure: [isOneOf(DEPENDENCY_POLICIES), 'must be "cancel" or "run"'],
  traceparent: STRING,
  tracestate: STRING,
};

const DEBOUNCE_RULES: Rules<Debounce> = { key: KEY, delayMs: DURATION, maxDelayMs: DURATION };
const RETENTION_RULES: Rules<Retention> = { completedMs: DURATION, deadMs: DURATION };

const BACKOFF_RULES: Rules<Backoff> = {
  type: [isOneOf(BACKOFF_TYPES), 'must be "exponential" or "fixed"'],
  delayMs: UINT32,
  maxMs: UINT32,
  jitter: [(value) => typeof value === "number", "must be a number from 0 to 1"],
};

/**
 * Builds the wire request for one submission, without an ID.
 * @param types the application's definitions. The mesh never rejects one of them as unknown
 * @throws RefusedError "invalid_field"
 */
export function submissionOf(
  type: string,
  data: string,
  rawOptions: SubmitOptions,
  types?: TaskTypes,
): SubmitTaskRequest {
  requireString("type", type);
  const options = withoutNulls(rawOptions);
  validateOptions(SUBMIT_RULES, options);
  const backoff = options.backoff && withoutNulls(options.backoff);
  if (backoff !== undefined) validateOptions(BACKOFF_RULES, backoff, "backoff.");
  if (options.debounce)
    validateOptions(DEBOUNCE_RULES, withoutNulls(options.debounce), "debounce.");
  if (options.retention)
    validateOptions(RETENTION_RULES, withoutNulls(options.retention), "retention.");
  const carrier: TraceCarrier =
    options.traceparent === undefined ? activeTrace() : { traceparent: options.traceparent };
  const request = submitRequest(options, {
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
  if (isDefined(types, type)) {
    request.acceptsUnknownType = true;
    if (request.queue === types?.[type]?.defaults?.queue) request.declaresQueue = true;
  }
  return withAlertDefinition(request, types);
}

/** Adds the application's definition of the `onDead` type, which the mesh lacks until a worker has declared it. */
function withAlertDefinition(
  request: SubmitTaskRequest,
  types: TaskTypes | undefined,
): SubmitTaskRequest {
  const type = request.onDead?.type;
  if (type === undefined || !isDefined(types, type)) return request;
  const options = { ...types?.[type]?.defaults, onDead: undefined, metadata: undefined };
  const onDead = { ...defaultsOf(submissionOf(type, "", options)), fromClient: true };
  return { ...request, onDead };
}

/**
 * Serializes task data as JSON and validates it against its schema in the form that the worker will read.
 * @throws RefusedError "invalid_field" with the path in the data
 */
export async function serializeTaskData(
  data: unknown,
  type: TaskType | undefined,
): Promise<string> {
  const text = jsonOf(data, "data");
  if (type?.data === undefined) return text;
  const checked = await checkValue(type.data, JSON.parse(text));
  if (checked.kind === "value") return text;
  const field = checked.path === "" ? "data" : `data.${checked.path}`;
  throw invalidField(field, `does not match its schema: ${checked.message}`);
}

/** @throws RefusedError "invalid_field" */
export function jsonOf(data: unknown, field: string): string {
  try {
    return stringifyField(field, data) ?? "null";
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    throw invalidField(field, `cannot be serialized as JSON: ${reason}`, error);
  }
}
