// The request schemas of POST /tasks and PATCH /tasks/{id}, and their conversion to the wire format.
// HTTP-specific defaults are resolved here. The node validates again and resolves the rest.
import { z } from "zod";
import {
  type SubmitOptions,
  submitRequest,
  type TaskOptions,
} from "../../contract/resources/submission.js";
import { INSTANT_RULE, parseInstant } from "../../contract/input/date-time.js";
import { isUlid, isName } from "../../contract/input/identifiers.js";
import {
  LIMIT_LIMITS,
  PRIORITY_BY_WORD,
  SUBMISSION_LIMITS as MAX,
} from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { BackoffType } from "../../gen/mesh/v1/task.js";
import type { EditTaskRequest, SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import type { Config } from "../../platform/config/schema.js";
import { JsonBody, userValue } from "../http/json-body.js";
import { validated } from "../http/validated.js";
import { name, plainText, intBetween } from "../schemas/query-schema.js";

const milliseconds = intBetween(0, MAX.attemptMs);

const PRIORITY_RULE = `must be "high", "normal", "low" or an integer from 0 to ${MAX.priority}`;
const priority = z.union(
  [
    z.enum(["high", "normal", "low"]),
    z.int(PRIORITY_RULE).min(0, PRIORITY_RULE).max(MAX.priority, PRIORITY_RULE),
  ],
  PRIORITY_RULE,
);

const ulid = z.string().refine(isUlid, "must be the id of a task");

/** Parses any supported time format into milliseconds since the epoch. */
const runAt = z
  .union([z.string(), z.number()], INSTANT_RULE)
  .transform((value, context): number => {
    const parsed = parseInstant(value);
    if (parsed.kind === "time") return parsed.atMs;
    context.addIssue({ code: "custom", message: parsed.reason });
    return z.NEVER;
  });

export { runAt as instant };

const backoff = z.strictObject({
  type: z.enum(["exponential", "fixed"]).nullish(),
  delayMs: milliseconds.describe("Delay before the first retry.").nullish(),
  maxMs: milliseconds.min(1).describe("Maximum delay, including jitter.").nullish(),
  jitter: z.number().min(0).max(1).describe("Fraction of the delay to add at random.").nullish(),
});

const longDuration = intBetween(0, MAX.aheadMs);

const debounce = z.strictObject({
  key: plainText(MAX.keyLength),
  delayMs: longDuration.describe("The task starts this long after the latest submission."),
  maxDelayMs: longDuration
    .describe("It is postponed no further than this from its first submission. Default: no limit.")
    .nullish(),
});

export const retention = z.strictObject({
  completedMs: longDuration.describe("How long a completed task is kept.").nullish(),
  deadMs: longDuration.describe("How long a dead or cancelled task is kept.").nullish(),
});

const METADATA_RULE = `must have at most ${MAX.metadata} keys`;

/** Only a handler submits children. */
type ChildOption = "onParentFailure";

/** The fields of every task, including a schedule's. */
export const taskTemplate = z.strictObject({
  type: plainText(MAX.typeLength).describe("A task type that a worker has declared."),
  data: userValue.describe("Any JSON value, given to the handler. Default `null`.").optional(),
  queue: name.describe('Default `"default"`.').nullish(),
  priority: priority
    .describe('9 runs first. `"high"` is 8, `"normal"` is 5 (the default) and `"low"` is 2.')
    .nullish(),
  maxAttempts: intBetween(1, MAX.attempts)
    .describe("Defaults to the `retries.maxAttempts` setting (3).")
    .nullish(),
  backoff: backoff
    .describe("Delay between attempts. Omitted fields use the configured defaults.")
    .nullish(),
  timeoutMs: milliseconds
    .describe("Time limit per attempt. The default, 0, means no limit.")
    .nullish(),
  requires: z
    .array(plainText(MAX.typeLength))
    .max(MAX.labels)
    .describe("Labels that a node must have.")
    .nullish(),
  deadlineMs: intBetween(1, MAX.aheadMs)
    .describe("Time limit from submission to completion, including time spent waiting.")
    .nullish(),
  metadata: z
    .record(name, plainText(MAX.metadataLength))
    .refine((entries) => Object.keys(entries).length <= MAX.metadata, METADATA_RULE)
    .describe("String key-value pairs stored with the task and searchable with `q`.")
    .nullish(),
  uniqueKey: plainText(MAX.keyLength)
    .describe("If an unfinished task has this key, it is returned instead of creating a new one.")
    .nullish(),
  keyScope: z
    .enum(["mesh", "queue", "type"])
    .describe("Which tasks share `uniqueKey` and `idempotencyKey`. Default `type`.")
    .nullish(),
  retention: retention.describe("Overrides the age limits of the queue and the mesh.").nullish(),
  concurrencyKey: plainText(MAX.keyLength)
    .describe(
      "A tenant or account. Keys take turns, and the queue's `perKey` limits apply to each.",
    )
    .nullish(),
  uses: z
    .record(name, intBetween(1, LIMIT_LIMITS.rateCount))
    .describe("The amount that each start takes from named limits. It waits until all have room.")
    .nullish(),
  onDead: plainText(MAX.typeLength)
    .describe("The type of a task to submit whenever this one dies.")
    .nullish(),
} satisfies Record<Exclude<keyof TaskOptions, ChildOption> | "type" | "data", z.ZodType>);

/** HTTP carries the trace context in headers. */
type DirectOption = Exclude<keyof SubmitOptions, keyof TaskOptions | "traceparent" | "tracestate">;

/** The body of POST /tasks, and each item of a batch. */
export const submission = taskTemplate
  .extend({
    delayMs: longDuration
      .describe(
        "Delay before the task may start, in milliseconds. Cannot be combined with `runAt`.",
      )
      .nullish(),
    runAt: runAt
      .describe("Earliest start time: an RFC 3339 date, or seconds or milliseconds since 1970.")
      .nullish(),
    idempotencyKey: plainText(MAX.keyLength)
      .describe(
        "Submitting the same key within 24 hours returns the original task. Overrides the header.",
      )
      .nullish(),
    debounce: debounce
      .describe(
        "Replaces the data of the waiting task with this queue, type and key, and postpones it. " +
          "If that task has started, one follow-up runs after it.",
      )
      .nullish(),
    after: z
      .array(ulid)
      .max(MAX.dependencies)
      .describe("Ids of tasks that must finish first.")
      .nullish(),
    onDependencyFailure: z
      .enum(["cancel", "run"])
      .describe("What to do if a task in `after` does not complete. Default `cancel`.")
      .nullish(),
  } satisfies Record<DirectOption, z.ZodType>)
  .refine((value) => typeof value.delayMs !== "number" || typeof value.runAt !== "number", {
    path: ["runAt"],
    error: "cannot be combined with delayMs",
  })
  .refine((value) => !value.onDependencyFailure || Array.isArray(value.after), {
    path: ["onDependencyFailure"],
    error: "can only be used with after",
  });

/** Describes an item of a batch. In an atomic one, positions are replaced with IDs before validation. */
export const batchItem = z.strictObject({
  ...submission.shape,
  after: z
    .array(z.union([ulid, z.int().min(0)]))
    .max(MAX.dependencies)
    .describe(
      "Ids of tasks that must finish first. In an atomic batch, also positions of earlier items, counted from 0.",
    )
    .nullish(),
});

/** The body of PATCH /tasks/{id}. */
export const taskEdit = z.strictObject({
  data: userValue.describe("Replaces the data. Any JSON value, including `null`.").optional(),
  jobData: userValue
    .describe(
      "Replaces only the own data of a BullMQ or Celery job. Cannot be combined with `data`.",
    )
    .optional(),
  priority: priority.nullish(),
  delayMs: longDuration.describe("Counted from now; 0 starts it as soon as possible.").nullish(),
  runAt: runAt.describe("Cannot be combined with `delayMs`.").nullish(),
});

/** @throws HttpProblem 422 naming every invalid field */
export function editFrom(id: string, body: unknown): EditTaskRequest {
  const { data, jobData, priority: level, delayMs, runAt: runAtMs } = validated(taskEdit, body);
  return {
    id,
    data,
    jobData,
    priority: typeof level === "string" ? PRIORITY_BY_WORD[level] : (level ?? undefined),
    delayMs: delayMs ?? undefined,
    runAtMs: runAtMs ?? undefined,
  };
}

type Submission = z.infer<typeof submission>;

export interface SubmissionContext {
  readonly backoff: Config["retries"]["backoff"];
  /** The Idempotency-Key header, if present. */
  readonly idempotencyKey: string | undefined;
  readonly traceparent: string | undefined;
  readonly tracestate?: string | undefined;
}

/**
 * Converts a submission to the wire format, without an ID.
 * @throws HttpProblem 422 naming every invalid field
 */
export function submissionFrom(body: unknown, context: SubmissionContext): SubmitTaskRequest {
  const fields = body instanceof JsonBody ? body.fields() : body;
  return requestOf(isSimpleSubmission(fields) ? fields : validated(submission, fields), context);
}

/** Converts a submission or a schedule's task to the wire format. */
export function requestOf(value: Submission, context: SubmissionContext): SubmitTaskRequest {
  return submitRequest(value, {
    type: value.type,
    data: value.data ?? "",
    runAtMs: value.runAt ?? undefined,
    backoff: value.backoff ? backoffOf(value.backoff, context.backoff) : undefined,
    idempotencyKey: value.idempotencyKey ?? context.idempotencyKey ?? "",
    traceparent: context.traceparent ?? "",
    tracestate: context.tracestate,
  });
}

function backoffOf(
  requested: NonNullable<Submission["backoff"]>,
  defaults: Config["retries"]["backoff"],
): NonNullable<SubmitTaskRequest["backoff"]> {
  const type = requested.type ?? defaults.type;
  const delayMs = requested.delayMs ?? defaults.delayMs;
  return {
    type: type === "fixed" ? BackoffType.FIXED : BackoffType.EXPONENTIAL,
    delayMs,
    // If the first delay exceeds the default maximum, raise the maximum instead of shortening the delay.
    maxMs: requested.maxMs ?? Math.max(defaults.maxMs, delayMs),
    jitter: requested.jitter ?? defaults.jitter,
  };
}

// A fast path that recognizes the most common submissions at a tenth of the schema's cost. Anything unknown or
// invalid falls back to the schema.

type Check = (value: unknown) => boolean;

const textCheck =
  (maxLength: number): Check =>
  (value) =>
    typeof value === "string" && value !== "" && value.length <= maxLength && isPlain(value);

const integerCheck =
  (min: number, max: number): Check =>
  (value) =>
    Number.isSafeInteger(value) && Number(value) >= min && Number(value) <= max;

const isPriorityNumber = integerCheck(0, MAX.priority);

/** Each check must be at least as strict as the schema's rule. */
const CHECKS: ReadonlyMap<string, Check> = new Map([
  ["type", textCheck(MAX.typeLength)],
  ["data", () => true],
  ["queue", (value) => typeof value === "string" && isName(value)],
  [
    "priority",
    (value) =>
      typeof value === "string" ? Object.hasOwn(PRIORITY_BY_WORD, value) : isPriorityNumber(value),
  ],
  ["maxAttempts", integerCheck(1, MAX.attempts)],
  ["timeoutMs", integerCheck(0, MAX.attemptMs)],
  ["delayMs", integerCheck(0, MAX.aheadMs)],
  ["idempotencyKey", textCheck(MAX.keyLength)],
  ["uniqueKey", textCheck(MAX.keyLength)],
  ["concurrencyKey", textCheck(MAX.keyLength)],
]);

/** True only if the schema would accept the body unchanged. */
export function isSimpleSubmission(body: unknown): body is Submission {
  if (typeof body !== "object" || body === null || !Object.hasOwn(body, "type")) return false;
  for (const [key, value] of Object.entries(body)) {
    if (CHECKS.get(key)?.(value) !== true) return false;
  }
  return true;
}
