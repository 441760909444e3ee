// POST /tasks/actions: run again, cancel or drop many tasks, by id or by filter, and first say how many.
import type { FastifyInstance } from "fastify";
import { z } from "zod";
import { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import { operationOf } from "../operation.js";
import { takesNoQuery, validated } from "../http/validated.js";
import { invalidFields } from "../http/problem.js";
import { pageQuery } from "../query-schema.js";
import { requireBody } from "../http/request-body.js";
import type { RouteContext } from "../route-context.js";
import { filterBody, filterOf } from "../task-query.js";

const actionByName = {
  retry: TaskAction.RETRY,
  cancel: TaskAction.CANCEL,
  drop: TaskAction.DROP,
} as const;

/** The body of POST /tasks/actions. Selectors reject null: ignoring one would change more tasks. */
export const taskActionBody = z.strictObject({
  action: z.enum(Object.keys(actionByName) as [keyof typeof actionByName]),
  ids: z.array(z.string().min(1).max(64)).min(1).max(SEARCH_LIMITS.ids).optional(),
  filter: filterBody.optional(),
  dryRun: z.boolean().describe("Count the matching tasks without changing them.").optional(),
  limit: z.int().min(1).max(SEARCH_LIMITS.ids).optional(),
  cursor: pageQuery.cursor.nullable(),
});

/** Adds `POST /tasks/actions`. */
export function taskActionRoutes(app: FastifyInstance, { meshOf }: RouteContext): void {
  app.post("/tasks/actions", { preHandler: takesNoQuery }, async (request) => {
    requireBody(request.body, "a JSON object");
    const asked = validated(taskActionBody, request.body);
    const { ids, limit = 0 } = asked;
    const cursor = asked.cursor ?? "";
    if (ids === undefined && asked.filter === undefined) {
      const message = "is missing: send ids or a filter; {} matches every task";
      throw invalidFields([{ field: "filter", message }]);
    }
    const action = actionByName[asked.action];
    const filter = filterOf(asked.filter ?? {}, ids);
    if (asked.dryRun === true) {
      const { count, nextCursor, searched } = await meshOf(request).bulk.count({
        action,
        filter,
        cursor,
      });
      return { count, nextCursor: nextCursor || null, searched };
    }
    const operation = operationOf(request);
    const changed = await meshOf(request).bulk.change({ action, filter, limit, cursor, operation });
    const { nextCursor } = changed;
    return { count: changed.ids.length, ids: changed.ids, nextCursor: nextCursor || null };
  });
}
