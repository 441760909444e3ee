// /dead-letters: look at what has failed for good, run it again, drop it.
import type { FastifyInstance } from "fastify";
import { deadLetterJson, pageEnd } from "../../contract/resources/task.js";
import type { DeadLetterGroup } from "../../gen/mesh/v1/task_selection.js";
import { selectionFrom } from "../dead-letter-schema.js";
import { deadLettersRequestFrom, groupsRequestFrom } from "../task-query.js";
import { type RouteContext, sendJson } from "../route-context.js";
import { operationOf } from "../operation.js";

/** Adds `/dead-letters`: look at, run again, drop. */
export function deadLetterRoutes(app: FastifyInstance, { meshOf }: RouteContext): void {
  app.get("/dead-letters", async (request, reply) => {
    const page = await meshOf(request).bulk.list(deadLettersRequestFrom(request.query));
    const letters = page.tasks.map(deadLetterJson).join(",");
    return sendJson(reply, `{"deadLetters":[${letters}],${pageEnd(page)}}`);
  });

  app.get("/dead-letters/groups", async (request) => {
    const page = await meshOf(request).bulk.deadLetterGroups(groupsRequestFrom(request.query));
    const { groups, nextCursor, searched } = page;
    return { groups: groups.map(groupView), nextCursor: nextCursor || null, searched };
  });

  app.post("/dead-letters/retry", async (request) => {
    const { ids, more } = await meshOf(request).deadLetters.retry(
      selectionFrom(request.body),
      operationOf(request),
    );
    return { retried: ids.length, ids, more };
  });

  app.delete("/dead-letters", async (request) => {
    const { ids, more } = await meshOf(request).deadLetters.drop(
      selectionFrom(request.body, request.query),
      operationOf(request),
    );
    return { dropped: ids.length, ids, more };
  });
}

function groupView({ error, firstDiedAtMs, lastDiedAtMs, ...group }: DeadLetterGroup) {
  return {
    ...group,
    error: { name: error?.name ?? "", message: error?.message ?? "" },
    firstDiedAt: new Date(firstDiedAtMs).toISOString(),
    lastDiedAt: new Date(lastDiedAtMs).toISOString(),
  };
}
