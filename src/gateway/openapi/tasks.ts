// The calls about tasks.
import { z } from "zod";
import { getQuery, logsQuery } from "../query-schema.js";
import { taskActionBody } from "../routes/task-actions.js";
import { submission } from "../submission-schema.js";
import { listQuery } from "../task-query.js";
import {
  anId,
  count,
  nextCursor,
  searched,
  logLines,
  submittedTask,
  task,
  why,
} from "../../contract/resources/schemas.js";
import type { DescribedCalls } from "./described-call.js";
import { byTaskId } from "./path-parts.js";
import { problem } from "./problem-answer.js";

export const taskCalls: DescribedCalls = {
  title: "Tasks",
  description: "Submit, inspect and cancel tasks.",
  calls: {
    "POST /tasks": {
      id: "submitTask",
      summary: "Submit a task",
      description: "Responds once the task is stored durably on a majority of the voters.",
      body: {
        schema: submission,
        examples: {
          "Minimal request": { type: "process", data: "Hello World" },
          "High priority, delayed, with five attempts": {
            type: "process",
            data: { order: 17 },
            priority: "high",
            runAt: "2030-01-31T12:00:00+01:00",
            maxAttempts: 5,
            backoff: { type: "fixed", delayMs: 2_000 },
          },
          "Idempotent submission": { type: "process", idempotencyKey: "order-17" },
        },
      },
      headers: {
        "Idempotency-Key": "Same as `idempotencyKey` in the body, which takes precedence.",
        traceparent: "W3C Trace Context to propagate to the task.",
        tracestate:
          "W3C vendor data that accompanies `traceparent`. Up to 512 characters are kept.",
      },
      statuses: {
        201: "The task was created.",
        200: "Duplicate submission; returns the existing task.",
      },
      answer: submittedTask,
      errors: ["unknown_type", "gone", "outcome_unknown", "not_upgraded"],
    },
    "POST /tasks/batch": {
      id: "submitTasks",
      summary: "Submit many tasks",
      description:
        "A JSON array, or one JSON object per line as `application/x-ndjson`. Each item is " +
        "accepted or rejected independently. Results are in request order.",
      body: {
        schema: z.array(submission),
        examples: {
          "One accepted, one rejected": [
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
        "A page may be short or empty if few tasks match. Continue until `nextCursor` is null.",
      query: listQuery,
      answer: z.object({ tasks: z.array(task), nextCursor, searched }),
      errors: ["invalid_cursor"],
    },
    "POST /tasks/actions": {
      id: "changeTasks",
      summary: "Retry, cancel or drop many tasks",
      description:
        "Select tasks by `ids`, `filter` or both. Each call handles up to 1,000; pass `nextCursor` to continue.",
      changes: true,
      body: {
        schema: taskActionBody,
        examples: {
          "Count matching tasks": { action: "retry", filter: { error: "timeout" }, dryRun: true },
          "Retry them": { action: "retry", filter: { error: "timeout" } },
        },
      },
      answer: z.object({
        count,
        ids: z.array(anId).describe("Absent for a `dryRun`.").optional(),
        nextCursor,
        searched: searched.optional(),
      }),
      errors: ["invalid_cursor"],
    },
    "GET /tasks/{id}": {
      id: "getTask",
      summary: "Read a task, or wait for it to finish",
      path: byTaskId,
      query: getQuery,
      answer: task,
      errors: ["not_found"],
    },
    "GET /tasks/{id}/why": {
      id: "whyTask",
      summary: "Explain a task's state",
      description:
        "Explains what blocks a waiting task, and the placement and outcome of each attempt.",
      path: byTaskId,
      answer: why,
      errors: ["not_found"],
    },
    "GET /tasks/{id}/logs": {
      id: "listTaskLogs",
      summary: "Read a task's logs",
      path: byTaskId,
      query: logsQuery,
      answer: logLines,
      errors: ["not_found", "invalid_cursor"],
    },
    "DELETE /tasks/{id}": {
      id: "cancelTask",
      summary: "Cancel a task",
      description: "A pending task never runs. A running task is signalled to abort.",
      path: byTaskId,
      changes: true,
      answer: task,
      errors: ["not_found", "already_ended"],
    },
    "POST /tasks/{id}/retry": {
      id: "retryTask",
      summary: "Retry a dead or cancelled task",
      description: "Resets the attempt count to 0.",
      path: byTaskId,
      changes: true,
      answer: task,
      errors: ["not_found", "not_retryable"],
    },
  },
};
