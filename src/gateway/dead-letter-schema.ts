// Which dead tasks are to be run again or dropped: by id, or the newest that match.
import { z } from "zod";
import type { DeadLetterSelection } from "../gen/mesh/v1/task_service.js";
import { SUBMISSION_LIMITS } from "../contract/input/request-limits.js";
import { name, pageLimit, plainText } from "./query-schema.js";
import { validated } from "./http/validated.js";
import { splitList } from "../contract/input/text-rule.js";

const MAX_SELECTED = 1_000;

const ids = z.array(z.string().min(1).max(64)).min(1).max(MAX_SELECTED);
const filter = {
  type: plainText(SUBMISSION_LIMITS.typeLength).optional(),
  queue: name.optional(),
};

/** As a JSON object. */
export const deadLetterBody = z.strictObject({
  ids: ids.describe("Task ids. Cannot be combined with other fields.").optional(),
  ...filter,
  limit: z.int().min(1).max(MAX_SELECTED).describe("Default 1,000, newest first.").optional(),
});

/** As a query string. */
export const deadLetterQuery = z.strictObject({
  ids: z
    .string()
    .transform(splitList)
    .pipe(ids)
    .describe("Comma-separated task ids. Cannot be combined with other parameters.")
    .optional(),
  ...filter,
  limit: pageLimit.describe("Default 1,000, newest first.").optional(),
});

/**
 * @param query looked at where there is no body; undefined: the call takes none
 * @throws HttpProblem 422 naming every field at fault
 */
export function selectionFrom(body: unknown, query?: unknown): DeadLetterSelection {
  const inQuery = query !== undefined && (body === undefined || body === null);
  const asked = inQuery ? validated(deadLetterQuery, query) : validated(deadLetterBody, body ?? {});
  const { ids: chosen = [], type = "", queue = "", limit = 0 } = asked;
  return { ids: chosen, type, queue, limit };
}
