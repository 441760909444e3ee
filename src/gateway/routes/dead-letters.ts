// /dead-letters: list, retry and drop permanently failed tasks.
import { isDeepStrictEqual } from "node:util";
import type { FastifyRequest } from "fastify";
import { z } from "zod";
import type { DeadLetterPage, GroupPage, SchemaKeys } from "../../contract/resources/responses.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { splitList } from "../../contract/input/text-rule.js";
import {
  DEAD_LETTER_GROUP,
  RETAINED,
  deadLetterJson,
  pageSuffixJson,
} from "../../contract/resources/task.js";
import type {
  DeadLetterSelection,
  RetryDeadLettersResponse,
} from "../../gen/mesh/v1/task_service.js";
import { invalidField } from "../http/problem.js";
import { validated } from "../http/validated.js";
import { name, pageLimit, pageQuery, plainText, intBetween } from "../schemas/query-schema.js";
import {
  deadLettersRequestFrom,
  groupsRequestFrom,
  deadLettersQuery,
  groupsQuery,
} from "../schemas/task-query.js";
import { sendJson } from "./context.js";
import type { Section } from "./endpoint.js";

// Dead tasks to retry or drop are selected by ID, or as the newest that match a filter.

const MAX_SELECTED = 1_000;

const NOTHING: RetryDeadLettersResponse = { ids: [], more: false };
const ids = z.array(z.string().min(1).max(64)).max(MAX_SELECTED);
const filter = {
  type: plainText(SUBMISSION_LIMITS.typeLength).optional(),
  queue: name.optional(),
  jobName: deadLettersQuery.shape.jobName,
};

/** The selection as a JSON body. */
const deadLetterBody = z.strictObject({
  ids: ids.describe("Task ids. Cannot be combined with other fields.").optional(),
  ...filter,
  limit: intBetween(1, MAX_SELECTED).describe("Default 1,000.").optional(),
  cursor: pageQuery.cursor.nullable(),
});

/** The selection as a query string. */
const deadLetterQuery = z.strictObject({
  ids: z
    .string()
    .transform(splitList)
    .pipe(ids)
    .describe("Comma-separated task ids. Cannot be combined with other parameters.")
    .optional(),
  ...filter,
  limit: pageLimit.describe("Default 1,000.").optional(),
  cursor: pageQuery.cursor,
});

/**
 * Combines the query and the body, because ignoring either would select too many tasks.
 * @throws HttpProblem 422 naming every invalid field
 */
function selectionFrom({ query, body }: FastifyRequest): DeadLetterSelection | undefined {
  const inQuery = validated(deadLetterQuery, query);
  const parsed = { ...inQuery, ...validated(deadLetterBody, body ?? {}) };
  for (const [field, value] of Object.entries(inQuery)) {
    if (!isDeepStrictEqual(value, Reflect.get(parsed, field)))
      throw invalidField(field, "differs between the query and the body: send it once");
  }
  if (parsed.ids?.length === 0) return undefined;
  const { ids: selectedIds = [], type = "", queue = "", jobName, limit = 0 } = parsed;
  return { ids: selectedIds, type, queue, jobName, limit, cursor: parsed.cursor ?? undefined };
}

export const deadLetterSection = {
  title: "Dead letters",
  description: "Inspect, retry or delete tasks that failed permanently.",
  endpoints: {
    listDeadLetters: {
      summary: "List dead letters",
      description: "Most recently submitted first.",
      query: deadLettersQuery,
      response: ({ nextCursor, searched, retained, deadLetter }) =>
        z.object({
          deadLetters: z.array(deadLetter),
          nextCursor,
          searched,
          retained,
        }) satisfies SchemaKeys<DeadLetterPage>,
      errors: ["invalid_cursor"],
      handle: async ({ mesh, request, reply }) => {
        const page = await mesh.call("listTasks", deadLettersRequestFrom(request.query));
        const deadLetters = page.tasks.map(deadLetterJson).join(",");
        return sendJson(reply, `{"deadLetters":[${deadLetters}],${pageSuffixJson(page)}}`);
      },
    },
    groupDeadLetters: {
      summary: "Group dead letters by cause",
      description: "Grouped by type and error, largest group first.",
      query: groupsQuery,
      response: ({ nextCursor, searched, retained, group }) =>
        z.object({
          groups: z.array(group),
          nextCursor,
          searched,
          retained,
        }) satisfies SchemaKeys<GroupPage>,
      errors: ["invalid_cursor"],
      handle: async ({ rpc, request }) => {
        const { groups, nextCursor, searched, retained } = await rpc(
          groupsRequestFrom(request.query),
        );
        return {
          groups: groups.map(DEAD_LETTER_GROUP.value),
          nextCursor: nextCursor || null,
          searched,
          retained: RETAINED.value(retained),
        };
      },
    },
    retryDeadLetters: {
      summary: "Retry dead letters",
      description: "Send the selection in the query, the body or both.",
      query: deadLetterQuery,
      body: {
        schema: deadLetterBody,
        optional: true,
        examples: { "From one queue": { queue: "mail" }, "From any queue": { limit: 1_000 } },
      },
      response: ({ count, deadLetterActionFields }) =>
        z.object({ retried: count, ...deadLetterActionFields }),
      errors: ["invalid_cursor"],
      handle: async ({ rpc, request }) => {
        const selection = selectionFrom(request);
        const { ids, more, nextCursor = null } = selection ? await rpc({ selection }) : NOTHING;
        return { retried: ids.length, ids, more, nextCursor };
      },
    },
    dropDeadLetters: {
      summary: "Delete dead letters",
      description: "Deletion is permanent. Send the selection in the query, the body or both.",
      query: deadLetterQuery,
      body: {
        schema: deadLetterBody,
        optional: true,
        examples: { "Ten of one type": { type: "process", limit: 10 } },
      },
      response: ({ count, deadLetterActionFields }) =>
        z.object({ dropped: count, ...deadLetterActionFields }),
      errors: ["invalid_cursor"],
      handle: async ({ rpc, request }) => {
        const selection = selectionFrom(request);
        const { ids, more, nextCursor = null } = selection ? await rpc({ selection }) : NOTHING;
        return { dropped: ids.length, ids, more, nextCursor };
      },
    },
  },
} satisfies Section;
