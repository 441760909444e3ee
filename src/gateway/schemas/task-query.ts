// Parses task filters from a query string or a body: status, type, queue, node, time, text and error.
import { z } from "zod";
import { statusByName, WAIT_REASONS } from "../../contract/resources/task.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { type TaskFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import type { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import { parseTime } from "../../contract/input/date-time.js";
import { SEARCH_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { fieldMessage, validated } from "../http/validated.js";
import { name, pageQuery, plainText, workerId } from "./query-schema.js";
import { splitList } from "../../contract/input/text-rule.js";

/** The names of the task statuses. */
const status = z.enum(Object.keys(statusByName) as [keyof typeof statusByName]);
const type = plainText(SUBMISSION_LIMITS.typeLength);
const key = plainText(SUBMISSION_LIMITS.keyLength);
const jobText = z.string().min(1).max(TRANSACTION_LIMITS.externalIdLength);
const searchText = plainText(SEARCH_LIMITS.textLength);

/** Accepts an array or comma-separated text. Errors name the field, not an index in it. */
function listOf<T>(value: z.ZodType<T>, split = splitList, max: number = SEARCH_LIMITS.values) {
  const list = z.array(value).max(max);
  return z
    .unknown()
    .transform((input, context) => {
      const values = typeof input === "string" ? split(input) : input;
      const parsed = list.safeParse(values, { error: fieldMessage });
      if (parsed.success) return parsed.data;
      for (const { message } of parsed.error.issues) context.addIssue({ code: "custom", message });
      return z.NEVER;
    })
    .meta({ type: ["string", "array"], items: { type: "string" } });
}

/** A type may contain commas, so the whole text also counts as one type. */
const types = listOf(type, (text) => {
  const isUnambiguous = !text.includes(",") || text.length > SUBMISSION_LIMITS.typeLength;
  return isUnambiguous
    ? text.split(",")
    : [...new Set([text, ...text.split(","), ...splitList(text)])];
});

/** A date, or a duration before now such as `8h`, as milliseconds since the epoch. */
export const pastTime = z.string().transform((text, context) => {
  // An unescaped "+" before the offset arrives as a space.
  const parsed = parseTime(
    text.replace(/(?<=:\d\d(?:\.\d+)?) (?=\d\d:?\d\d$)/, "+"),
    "past",
    Date.now(),
  );
  if (parsed.kind === "time") return parsed.atMs;
  context.addIssue({ code: "custom", message: parsed.reason });
  return z.NEVER;
});

/** The filters that every task listing accepts. */
const filterFields = {
  id: listOf(plainText(64), splitList, SEARCH_LIMITS.filterIds)
    .describe("Filter by task IDs.")
    .optional(),
  type: types.describe("Filter by types.").optional(),
  queue: listOf(name).describe("Filter by queues.").optional(),
  worker: listOf(workerId)
    .describe("Filter by the worker of the current or last attempt.")
    .optional(),
  concurrencyKey: key.describe("Filter by one concurrency key, matched exactly.").optional(),
  uniqueKey: key.describe("Find the tasks that have this unique key, finished or not.").optional(),
  debounceKey: key.describe("Find the tasks that have this debounce key.").optional(),
  idempotencyKey: key
    .describe(
      "Find the task that this key returns. A key that is scoped to its queue also needs `queue`.",
    )
    .optional(),
  parent: plainText(64).describe("Filter by the ID of the parent task.").optional(),
  from: pastTime
    .describe("Submitted at this time or later. `8h` means eight hours ago.")
    .optional(),
  to: pastTime.describe("Submitted before this time.").optional(),
  finishedFrom: pastTime.describe("Finished at this time or later.").optional(),
  finishedTo: pastTime.describe("Finished before this time.").optional(),
  waitingFor: listOf(z.enum(WAIT_REASONS))
    .describe(`Filter scheduled tasks by reason: ${WAIT_REASONS.join(", ")}.`)
    .optional(),
  jobId: jobText.describe("Find the BullMQ or Celery jobs with exactly this ID.").optional(),
  jobName: jobText.describe("Find the BullMQ or Celery jobs with exactly this name.").optional(),
  q: searchText
    .describe("Match an id, or search `data`, `metadata`, `error` and keys for this text.")
    .optional(),
  error: searchText.describe("Search `error` for this text.").optional(),
  group: plainText(64).describe("Filter by dead letter group.").optional(),
};

/** A task filter as a JSON object. */
export const filterBody = z.strictObject({
  ...filterFields,
  status: listOf(status).describe("Filter by states. `failed` is an alias of `dead`.").optional(),
});

const order = z.enum(["newest", "oldest"]).describe("Sort order, by submission time.").optional();
/** The query of GET /dead-letters. */
export const deadLettersQuery = z.strictObject({ ...filterFields, ...pageQuery, order });
/** The query of GET /tasks. */
export const listQuery = deadLettersQuery.extend({ status: filterBody.shape.status });
/** The query of GET /dead-letters/groups and GET /tasks/waiting. */
export const groupsQuery = z.strictObject({ ...filterFields, cursor: pageQuery.cursor });

/** @throws HttpProblem 422 */
export function listRequestFrom(query: unknown): ListTasksRequest {
  return listRequestOf(validated(listQuery, query));
}

/** @throws HttpProblem 422 */
export function deadLettersRequestFrom(query: unknown): ListTasksRequest {
  return listRequestOf({ ...validated(deadLettersQuery, query), status: ["dead"] });
}

/**
 * Parses the query for grouping dead or scheduled tasks.
 * @throws HttpProblem 422
 */
export function groupsRequestFrom(query: unknown) {
  const { cursor = "", ...parsed } = validated(groupsQuery, query);
  return { filter: filterOf(parsed), cursor };
}

function listRequestOf(parsed: z.output<typeof listQuery>): ListTasksRequest {
  const { limit = 0, cursor = "" } = parsed;
  const filter = filterOf(parsed);
  const order = parsed.order === "oldest" ? TaskOrder.OLDEST : TaskOrder.NEWEST;
  return { status: TaskStatus.UNSPECIFIED, type: "", queue: "", limit, cursor, filter, order };
}

/** @param ids restricts the filter to these tasks; empty means any */
export function filterOf(
  parsed: z.output<typeof filterBody>,
  ids: readonly string[] = parsed.id ?? [],
): TaskFilter {
  return {
    statuses: (parsed.status ?? []).map((statusName) => statusByName[statusName]),
    types: parsed.type ?? [],
    queues: parsed.queue ?? [],
    workerIds: parsed.worker ?? [],
    concurrencyKey: parsed.concurrencyKey,
    uniqueKey: parsed.uniqueKey,
    debounceKey: parsed.debounceKey,
    idempotencyKey: parsed.idempotencyKey,
    parent: parsed.parent,
    fromMs: parsed.from,
    toMs: parsed.to,
    finishedFromMs: parsed.finishedFrom,
    finishedToMs: parsed.finishedTo,
    waitingFor: parsed.waitingFor && { reasons: parsed.waitingFor },
    jobId: parsed.jobId,
    jobName: parsed.jobName,
    text: parsed.q ?? "",
    error: parsed.error ?? "",
    errorGroup: parsed.group ?? "",
    ids: [...ids],
  };
}
