// The query string schemas of the task calls.
import { z } from "zod";
import { WORKER_ID, WORKER_ID_RULE, NAME, NAME_RULE } from "../../contract/input/identifiers.js";
import { isPlain, PLAIN_RULE } from "../../contract/input/text-rule.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import type { GetTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { invalidField } from "../http/problem.js";
import { validated } from "../http/validated.js";
import { DURATION_RULE, parseDurationMs } from "../../contract/input/duration.js";

const CURSOR_DESCRIPTION = "`nextCursor` from the previous page.";

/** An integer in a query string, from `min` to `max`. */
export function wholeNumber(min: number, max?: number): z.ZodType<number> {
  const rule =
    max === undefined ? "must be a whole number" : `must be a whole number from ${min} to ${max}`;
  return z
    .string(rule)
    .regex(/^\d{1,15}$/, rule)
    .transform(Number)
    .refine((value) => value >= min && value <= (max ?? Number.MAX_SAFE_INTEGER), rule)
    .meta({ type: "integer", minimum: min, ...(max === undefined ? {} : { maximum: max }) });
}

/** An integer in a body, from `min` to `max`. */
export const intBetween = (min: number, max: number) => z.int().min(min).max(max);

export const pageLimit = wholeNumber(1, 1_000).describe("Page size.");

/** A type, a label or a key of 1 to `maxLength` characters. */
export const plainText = (maxLength: number) =>
  z.string().min(1).max(maxLength).refine(isPlain, PLAIN_RULE);

/** The name of a queue. */
export const name = z.string().regex(NAME, NAME_RULE);

/** The ID of a node or an external worker. */
export const workerId = z.string().regex(WORKER_ID, WORKER_ID_RULE);

/** Pagination parameters. */
export const pageQuery = {
  limit: pageLimit.optional(),
  cursor: z.string().min(1).max(1_024).describe(CURSOR_DESCRIPTION).optional(),
};

/** Pagination for resources that are listed by name. */
export const namedPageQuery = z.strictObject({
  limit: pageLimit.optional(),
  cursor: name.describe(CURSOR_DESCRIPTION).optional(),
});

export const batchQuery = z.strictObject({
  atomic: z.enum(["true", "false"]).describe("Store all of the tasks or none.").optional(),
});

export const logsQuery = z.strictObject({
  ...pageQuery,
  attempt: wholeNumber(1, 1_000).describe("Filter by attempt.").optional(),
});

export const getQuery = z.strictObject({
  wait: z
    .string()
    .describe(
      "Wait up to this long for the task to finish: `10s`, `500ms`, `2m`. Beyond " +
        "`limits.waitMs`, the `Link` response header gives the URL that continues the wait.",
    )
    .optional(),
  consistency: z
    .enum(["eventual", "linearizable"])
    .describe("`linearizable` includes every change acknowledged to any client before the call.")
    .optional(),
  minIndex: wholeNumber(0)
    .describe("Return state at least as recent as this log index.")
    .optional(),
});

export const resultsQuery = z.strictObject({
  of: z
    .enum(["children", "dependencies"])
    .describe("Whose results to list. Default: `children`.")
    .optional(),
  ...pageQuery,
  minIndex: getQuery.shape.minIndex,
});

export const revisionQuery = z.strictObject({
  ifRevision: wholeNumber(0)
    .describe("Make the change only if this is still the `revision`. A missing schedule has 0.")
    .optional(),
});

export const putScheduleQuery = revisionQuery.extend({
  takeOver: z
    .enum(["true", "false"])
    .describe("Also replace a schedule whose task has another queue or concurrency key.")
    .optional(),
});

export const retryQuery = z.strictObject({
  failed: z.enum(["true", "false"]).describe("Also retry its dead children.").optional(),
  fromStep: z.string().describe("Discard this step and all later ones.").optional(),
  asOfMs: wholeNumber(0)
    .describe(
      "The `finishedAt` that you have seen. Reject the retry if the task has finished again since.",
    )
    .optional(),
  dependents: z
    .enum(["true", "false"])
    .describe("Also retry the dependents and descendants that were cancelled with it.")
    .optional(),
});

export const cancelQuery = z.strictObject({
  descendants: z
    .enum(["true", "false"])
    .describe("Also cancel its unfinished descendants, even if the task itself has finished.")
    .optional(),
});

export const eventsQuery = z.strictObject({
  id: z.string().min(1).max(26_999).describe("Filter by comma-separated task ids.").optional(),
  type: plainText(SUBMISSION_LIMITS.typeLength).optional(),
  queue: name.optional(),
  from: wholeNumber(0).describe("Start at this log index instead of now.").optional(),
  only: z.enum(["task", "cluster"]).describe("Filter by event kind.").optional(),
});

export interface LongPollRequest {
  readonly request: GetTaskRequest;
  /** The URL that continues the wait, if the requested wait exceeds the limit for one read. */
  readonly next: string | undefined;
}

/**
 * @param maxWaitMs maximum wait of one read
 * @throws HttpProblem 422
 */
export function getRequestFrom(id: string, query: unknown, maxWaitMs: number): LongPollRequest {
  const { wait, consistency, minIndex = 0 } = validated(getQuery, query);
  const requestedMs =
    wait === undefined ? 0 : parseDurationParam("wait", wait, SUBMISSION_LIMITS.attemptMs);
  const waitMs = Math.min(requestedMs, maxWaitMs);
  const linearizable = consistency === "linearizable";
  const consistencyParam = linearizable ? "&consistency=linearizable" : "";
  return {
    request: { id, waitMs, linearizable, minIndex },
    next:
      requestedMs > waitMs
        ? `/tasks/${id}?wait=${requestedMs - waitMs}ms${consistencyParam}`
        : undefined,
  };
}

export function parseDurationParam(field: string, text: string, maxMs: number): number {
  const ms = parseDurationMs(text);
  if (ms === undefined) {
    throw invalidField(field, DURATION_RULE);
  }
  if (ms > maxMs) throw invalidField(field, `must be at most ${maxMs}ms`);
  return ms;
}
