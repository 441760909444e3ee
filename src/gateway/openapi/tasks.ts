// The calls about tasks.
import { z } from "zod";
import { getQuery, logsQuery } from "../query-schema.js";
import { taskActionBody } from "../routes/task-actions.js";
import { submission } from "../submission-schema.js";
import { listQuery } from "../task-query.js";
import { anId, count, nextCursor, searched } from "./answer-parts.js";
import type { DescribedCalls } from "./described-call.js";
import { byTaskId } from "./path-parts.js";
import { problem } from "./problem-answer.js";
import { logLines, submittedTask, task, why } from "./task-answers.js";

export const taskCalls: DescribedCalls = {
  title: "Tasks",
  description: "Submit work, look at it, call it off.",
  calls: {
    "POST /tasks": {
      id: "submitTask",
      summary: "Submit a task",
      description:
        "Answered once the task is on disk on a majority of the voters: from then on no failure loses it.",
      body: {
        schema: submission,
        examples: {
          "The least": { type: "process", data: "Hello World" },
          "Urgent, later, and tried five times": {
            type: "process",
            data: { order: 17 },
            priority: "high",
            runAt: "2030-01-31T12:00:00+01:00",
            maxAttempts: 5,
            backoff: { type: "fixed", delayMs: 2_000 },
          },
          "Once, whoever sends it again": { type: "process", idempotencyKey: "order-17" },
        },
      },
      headers: {
        "Idempotency-Key": "As `idempotencyKey` in the body, which wins.",
        traceparent: "W3C Trace Context that the task goes on with.",
        tracestate:
          "W3C vendor data that accompanies `traceparent`. Up to 512 characters are kept.",
      },
      statuses: { 201: "The task was kept.", 200: "It is known already: this is the first one." },
      answer: submittedTask,
      errors: ["unknown_type", "gone", "outcome_unknown", "not_upgraded"],
    },
    "POST /tasks/batch": {
      id: "submitTasks",
      summary: "Submit many tasks",
      description:
        "A JSON array, or one JSON object a line as `application/x-ndjson`. A bad item is refused alone, and " +
        "the others are kept; results are in the order of the items.",
      body: {
        schema: z.array(submission),
        examples: {
          "One is kept, one refused": [
            { type: "process", data: 1 },
            { type: "process", priority: 99 },
          ],
        },
      },
      answer: z.object({
        results: z.array(
          z.union([z.object({ task: submittedTask }), z.object({ error: problem })]),
        ),
      }),
      errors: ["too_many_items", "outcome_unknown"],
    },
    "GET /tasks": {
      id: "listTasks",
      summary: "List tasks",
      description:
        "Where few match, a page may be short or empty: only where `nextCursor` is null are there no more.",
      query: listQuery,
      answer: z.object({ tasks: z.array(task), nextCursor, searched }),
      errors: ["invalid_cursor"],
    },
    "POST /tasks/actions": {
      id: "changeTasks",
      summary: "Retry, cancel or drop many tasks",
      description:
        "By `ids`, by `filter`, or by both. Up to 1,000 a call: the next one passes on `nextCursor`.",
      changes: true,
      body: {
        schema: taskActionBody,
        examples: {
          "How many there are": { action: "retry", filter: { error: "timeout" }, dryRun: true },
          "Run them again": { action: "retry", filter: { error: "timeout" } },
        },
      },
      answer: z.object({
        count,
        ids: z.array(anId).describe("Not of a `dryRun`.").optional(),
        nextCursor,
        searched: searched.optional(),
      }),
      errors: ["invalid_cursor"],
    },
    "GET /tasks/{id}": {
      id: "getTask",
      summary: "Read a task, or wait for its end",
      path: byTaskId,
      query: getQuery,
      answer: task,
      errors: ["not_found"],
    },
    "GET /tasks/{id}/why": {
      id: "whyTask",
      summary: "Why a task stands where it does",
      description:
        "What holds a waiting task up; why another ran where it ran and ended as it did.",
      path: byTaskId,
      answer: why,
      errors: ["not_found"],
    },
    "GET /tasks/{id}/logs": {
      id: "listTaskLogs",
      summary: "What the handlers of a task wrote",
      path: byTaskId,
      query: logsQuery,
      answer: logLines,
      errors: ["not_found", "invalid_cursor"],
    },
    "DELETE /tasks/{id}": {
      id: "cancelTask",
      summary: "Cancel a task",
      description: "A pending task never runs, a running one is told to stop.",
      path: byTaskId,
      changes: true,
      answer: task,
      errors: ["not_found", "already_ended"],
    },
    "POST /tasks/{id}/retry": {
      id: "retryTask",
      summary: "Run a dead or cancelled task again",
      description: "Its attempts are counted from 0.",
      path: byTaskId,
      changes: true,
      answer: task,
      errors: ["not_found", "not_retryable"],
    },
  },
};
