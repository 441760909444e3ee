// What POST /tasks takes, and its form on the wire. Every default that has to do with HTTP is
// resolved here; the node checks once more and resolves the rest.
import { z } from "zod";
import { INSTANT_RULE, parseInstant } from "../input/date-time.js";
import { PRIORITY_BY_WORD, SUBMISSION_LIMITS as MAX } from "../input/request-limits.js";
import { isUlid } from "../input/ulid-rule.js";
import type { Config } from "../config/schema.js";
import { BackoffType, OnDependencyFailure } from "../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../gen/mesh/v1/task_service.js";
import { isPlainSubmission } from "./plain-submission.js";
import { name, plainText } from "./query-schema.js";
import { validated } from "./validated.js";

const milliseconds = z.int().min(0).max(MAX.attemptMs);

const PRIORITY_RULE = `must be "high", "normal", "low" or an integer from 0 to ${MAX.priority}`;
const priority = z.union(
  [
    z.enum(["high", "normal", "low"]),
    z.int(PRIORITY_RULE).min(0, PRIORITY_RULE).max(MAX.priority, PRIORITY_RULE),
  ],
  PRIORITY_RULE,
);

const ulid = z.string().refine(isUlid, "must be the id of a task");

/** Milliseconds since the epoch, in whichever of its forms. */
const runAt = z
  .union([z.string(), z.number()], INSTANT_RULE)
  .transform((value, context): number => {
    const parsed = parseInstant(value);
    if (parsed.kind === "time") return parsed.atMs;
    context.addIssue({ code: "custom", message: parsed.reason });
    return z.NEVER;
  });

const backoff = z.strictObject({
  type: z.enum(["exponential", "fixed"]).nullish(),
  delayMs: milliseconds.describe("The first wait.").nullish(),
  maxMs: milliseconds.min(1).describe("The longest wait, all counted in.").nullish(),
  jitter: z.number().min(0).max(1).describe("Random share of a wait.").nullish(),
});

const METADATA_RULE = `must have at most ${MAX.metadata} names`;

/** What every task has, those of a schedule included. */
export const taskTemplate = z.strictObject({
  type: plainText(MAX.typeLength).describe("One that some live node handles."),
  data: z.unknown().describe("Any JSON value, given to the handler. Default `null`.").optional(),
  queue: name.describe('Default `"default"`.').nullish(),
  priority: priority
    .describe('9 runs first; `"high"` is 8, `"normal"` 5, the default, `"low"` 2.')
    .nullish(),
  maxAttempts: z
    .int()
    .min(1)
    .max(MAX.attempts)
    .describe("Default: `retries.maxAttempts` of the configuration, 3.")
    .nullish(),
  backoff: backoff
    .describe("Waits between attempts; what is left out is as in the configuration.")
    .nullish(),
  timeoutMs: milliseconds.describe("Bound of one attempt; 0, the default: none.").nullish(),
  requires: z
    .array(plainText(MAX.typeLength))
    .max(MAX.labels)
    .describe("Labels that a node must have.")
    .nullish(),
  deadlineMs: z
    .int()
    .min(1)
    .max(MAX.aheadMs)
    .describe("From the submission to the end, whatever the task waits for.")
    .nullish(),
  metadata: z
    .record(name, plainText(MAX.metadataLength))
    .refine((given) => Object.keys(given).length <= MAX.metadata, METADATA_RULE)
    .describe("Texts by name, kept with the task and shown; `q` finds tasks by them.")
    .nullish(),
  uniqueKey: plainText(MAX.keyLength)
    .describe("While a task with this key has not ended, that task is the answer.")
    .nullish(),
});

/** The body of POST /tasks, and each item of a batch. */
export const submission = taskTemplate
  .extend({
    delayMs: z
      .int()
      .min(0)
      .max(MAX.aheadMs)
      .describe("Not before so many milliseconds have passed; not together with `runAt`.")
      .nullish(),
    runAt: runAt
      .describe("Not before this time: an RFC 3339 date, or seconds or milliseconds since 1970.")
      .nullish(),
    idempotencyKey: plainText(MAX.keyLength)
      .describe("The same key gives the same task, for 24 hours. Wins over the header.")
      .nullish(),
    after: z
      .array(ulid)
      .max(MAX.dependencies)
      .describe("Ids of tasks that must end first.")
      .nullish(),
    onDependencyFailure: z
      .enum(["cancel", "run"])
      .describe(
        "What becomes of this task where one of `after` does not complete. Default `cancel`.",
      )
      .nullish(),
  })
  .refine((value) => typeof value.delayMs !== "number" || typeof value.runAt !== "number", {
    path: ["runAt"],
    error: "cannot be given together with delayMs",
  })
  .refine((value) => !value.onDependencyFailure || Array.isArray(value.after), {
    path: ["onDependencyFailure"],
    error: "has a meaning only together with after",
  });

type Submission = z.infer<typeof submission>;

const DEPENDENCY_FAILURES = {
  unspecified: OnDependencyFailure.UNSPECIFIED,
  cancel: OnDependencyFailure.CANCEL,
  run: OnDependencyFailure.RUN,
} as const;

export interface SubmissionContext {
  readonly backoff: Config["retries"]["backoff"];
  /** The header Idempotency-Key, where there was one. */
  readonly idempotencyKey: string | undefined;
  readonly traceparent: string | undefined;
  readonly tracestate?: string | undefined;
}

const isPlain = (body: unknown): body is Submission => isPlainSubmission(body);

/** How JSON.stringify begins half of a surrogate pair, which the data of a task must not have. */
const HALF_CHARACTER = "\\ud";

/**
 * One submission on the wire, without an id.
 * @throws HttpProblem 422 naming every field at fault
 */
export function submissionFrom(body: unknown, context: SubmissionContext): SubmitTaskRequest {
  if (isPlain(body)) {
    const request = requestOf(body, context);
    if (!request.data.includes(HALF_CHARACTER)) return request;
  }
  return requestOf(validated(submission, body), context);
}

/** The task of a schedule, or of one submission, on the wire. */
export function requestOf(value: Submission, context: SubmissionContext): SubmitTaskRequest {
  const { idempotencyKey: header } = context;
  const key = value.idempotencyKey ?? header;
  return {
    type: value.type,
    data: value.data === undefined ? "" : JSON.stringify(value.data),
    queue: value.queue ?? "",
    priority:
      typeof value.priority === "string"
        ? PRIORITY_BY_WORD[value.priority]
        : (value.priority ?? undefined),
    delayMs: value.delayMs ?? undefined,
    runAtMs: value.runAt ?? undefined,
    maxAttempts: value.maxAttempts ?? undefined,
    backoff: value.backoff ? backoffOf(value.backoff, context.backoff) : undefined,
    timeoutMs: value.timeoutMs ?? undefined,
    requires: value.requires ?? [],
    idempotencyKey: key ?? "",
    id: "",
    traceparent: context.traceparent ?? "",
    tracestate: context.tracestate,
    deadlineMs: value.deadlineMs ?? undefined,
    uniqueKey: value.uniqueKey ?? "",
    after: value.after ?? [],
    onDependencyFailure: DEPENDENCY_FAILURES[value.onDependencyFailure ?? "unspecified"],
    parent: "",
    metadata: value.metadata ?? {},
  };
}

function backoffOf(
  asked: NonNullable<Submission["backoff"]>,
  defaults: Config["retries"]["backoff"],
): NonNullable<SubmitTaskRequest["backoff"]> {
  const type = asked.type ?? defaults.type;
  const delayMs = asked.delayMs ?? defaults.delayMs;
  return {
    type: type === "fixed" ? BackoffType.FIXED : BackoffType.EXPONENTIAL,
    delayMs,
    // A longer first wait than the default's bound moves the bound, not the wait.
    maxMs: asked.maxMs ?? Math.max(defaults.maxMs, delayMs),
    jitter: asked.jitter ?? defaults.jitter,
  };
}
