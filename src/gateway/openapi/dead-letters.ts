// The calls about tasks that have failed for good.
import { z } from "zod";
import { deadLetterBody, deadLetterQuery } from "../dead-letter-schema.js";
import { deadLettersQuery, groupsQuery } from "../task-query.js";
import {
  anId,
  count,
  date,
  nextCursor,
  searched,
  deadLetter,
} from "../../contract/resources/schemas.js";
import type { DescribedCalls } from "./described-call.js";

const group = z
  .object({
    id: z.string().describe("Use as `group` in a query or filter."),
    type: z.string(),
    count,
    error: z.object({ name: z.string(), message: z.string() }),
    lastTaskId: z.string(),
    firstDiedAt: date,
    lastDiedAt: date,
  })
  .meta({
    examples: [
      {
        id: "5d0c2f4e9b1a7c38",
        type: "process",
        count: 12,
        error: { name: "Error", message: "order 17 is gone" },
        lastTaskId: "01JD3V7Z8Q4W2N6T5R9XKBMCFA",
        firstDiedAt: "2030-01-30T12:00:00.000Z",
        lastDiedAt: "2030-01-31T12:00:00.000Z",
      },
    ],
  });

const taken = {
  ids: z.array(anId).describe("Dead tasks affected by the call."),
  more: z.boolean().describe("More tasks match; repeat the call to process them."),
};

export const deadLetterCalls: DescribedCalls = {
  title: "Dead letters",
  description: "Inspect, retry or delete tasks that failed permanently.",
  calls: {
    "GET /dead-letters": {
      id: "listDeadLetters",
      summary: "List dead letters",
      description: "Most recently submitted first.",
      query: deadLettersQuery,
      answer: z.object({ deadLetters: z.array(deadLetter), nextCursor, searched }),
      errors: ["invalid_cursor"],
    },
    "GET /dead-letters/groups": {
      id: "groupDeadLetters",
      summary: "Group dead letters by cause",
      description: "Grouped by type and error, largest group first.",
      query: groupsQuery,
      answer: z.object({ groups: z.array(group), nextCursor, searched }),
      errors: ["invalid_cursor"],
    },
    "POST /dead-letters/retry": {
      id: "retryDeadLetters",
      summary: "Retry dead letters",
      changes: true,
      body: {
        schema: deadLetterBody,
        examples: { "From one queue": { queue: "mail" }, "From any queue": { limit: 1_000 } },
      },
      answer: z.object({ retried: count, ...taken }),
    },
    "DELETE /dead-letters": {
      id: "dropDeadLetters",
      summary: "Delete dead letters",
      description: "Deletion is permanent. Send the selection in the query or the body.",
      changes: true,
      query: deadLetterQuery,
      body: {
        schema: deadLetterBody,
        optional: true,
        examples: { "Ten of one type": { type: "process", limit: 10 } },
      },
      answer: z.object({ dropped: count, ...taken }),
    },
  },
};
