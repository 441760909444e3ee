// /dead-letters: look at what has failed for good, run it again, drop it.
import { deadLetterJson, pageEnd } from "../../contract/resources/task.js";
import type { DeadLetterGroup } from "../../gen/mesh/v1/task_selection.js";
import { selectionFrom, deadLetterBody, deadLetterQuery } from "../dead-letter-schema.js";
import {
  deadLettersRequestFrom,
  groupsRequestFrom,
  deadLettersQuery,
  groupsQuery,
} from "../task-query.js";
import { sendJson } from "../route-context.js";
import { z } from "zod";
import type { Section } from "./endpoint.js";

export const deadLetterSection = {
  title: "Dead letters",
  description: "Inspect, retry or delete tasks that failed permanently.",
  endpoints: {
    listDeadLetters: {
      summary: "List dead letters",
      description: "Most recently submitted first.",
      query: deadLettersQuery,
      response: ({ nextCursor, searched, deadLetter }) =>
        z.object({ deadLetters: z.array(deadLetter), nextCursor, searched }),
      errors: ["invalid_cursor"],
      handle: async ({ mesh, request, reply }) => {
        const page = await mesh.call("listTasks", deadLettersRequestFrom(request.query));
        const letters = page.tasks.map(deadLetterJson).join(",");
        return sendJson(reply, `{"deadLetters":[${letters}],${pageEnd(page)}}`);
      },
    },
    groupDeadLetters: {
      summary: "Group dead letters by cause",
      description: "Grouped by type and error, largest group first.",
      query: groupsQuery,
      response: ({ nextCursor, searched, group }) =>
        z.object({ groups: z.array(group), nextCursor, searched }),
      errors: ["invalid_cursor"],
      handle: async ({ rpc, request }) => {
        const { groups, nextCursor, searched } = await rpc(groupsRequestFrom(request.query));
        return { groups: groups.map(groupView), nextCursor: nextCursor || null, searched };
      },
    },
    retryDeadLetters: {
      summary: "Retry dead letters",
      body: {
        schema: deadLetterBody,
        examples: { "From one queue": { queue: "mail" }, "From any queue": { limit: 1_000 } },
      },
      response: ({ count, taken }) => z.object({ retried: count, ...taken }),
      preHandler: [],
      handle: async ({ rpc, request }) => {
        const { ids, more } = await rpc({ selection: selectionFrom(request.body) });
        return { retried: ids.length, ids, more };
      },
    },
    dropDeadLetters: {
      summary: "Delete dead letters",
      description: "Deletion is permanent. Send the selection in the query or the body.",
      query: deadLetterQuery,
      body: {
        schema: deadLetterBody,
        optional: true,
        examples: { "Ten of one type": { type: "process", limit: 10 } },
      },
      response: ({ count, taken }) => z.object({ dropped: count, ...taken }),
      handle: async ({ rpc, request }) => {
        const { ids, more } = await rpc({ selection: selectionFrom(request.body, request.query) });
        return { dropped: ids.length, ids, more };
      },
    },
  },
} satisfies Section;

function groupView({ error, firstDiedAtMs, lastDiedAtMs, ...group }: DeadLetterGroup) {
  return {
    ...group,
    error: { name: error?.name ?? "", message: error?.message ?? "" },
    firstDiedAt: new Date(firstDiedAtMs).toISOString(),
    lastDiedAt: new Date(lastDiedAtMs).toISOString(),
  };
}
