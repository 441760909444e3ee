// Tasks as the gateway answers with them.
import { z } from "zod";
import { count, date, leader, nextCursor, statusWord } from "./answer-parts.js";

const attempt = z.object({
  attempt: count,
  workerId: z.string().nullable(),
  fence: count,
  startedAt: date.nullable(),
  finishedAt: date.nullable(),
  outcome: z.enum([
    "completed",
    "failed",
    "timed_out",
    "lost",
    "handed_back",
    "cancelled",
    "lapsed",
    "unknown",
  ]),
  error: z.string().nullable(),
  stack: z.string().describe("Set for a failed attempt.").nullable(),
});

export const backoffAnswer = z.object({
  type: z.enum(["exponential", "fixed"]),
  delayMs: count,
  maxMs: count,
  jitter: z.number(),
});

const EXAMPLE = {
  id: "01JD3V7Z8Q4W2N6T5R9XKBMCFA",
  type: "process",
  data: "Hello World",
  queue: "default",
  priority: 5,
  status: "completed",
  attempts: 1,
  maxAttempts: 3,
  createdAt: "2030-01-31T12:00:00.000Z",
  runAt: "2030-01-31T12:00:00.000Z",
  startedAt: "2030-01-31T12:00:00.004Z",
  finishedAt: "2030-01-31T12:00:00.005Z",
  workerId: "n2",
  fence: 42,
  result: { output: "Processed: Hello World" },
  error: null,
  progress: null,
  history: [
    {
      attempt: 1,
      workerId: "n2",
      fence: 42,
      startedAt: "2030-01-31T12:00:00.004Z",
      finishedAt: "2030-01-31T12:00:00.005Z",
      outcome: "completed",
      error: null,
      stack: null,
    },
  ],
  backoff: { type: "exponential", delayMs: 1000, maxMs: 60000, jitter: 0.2 },
  timeoutMs: null,
  requires: [],
  idempotencyKey: null,
  schedule: null,
  parent: null,
  metadata: { order: "1042" },
  deadlineAt: null,
  uniqueKey: null,
  after: [],
  onDependencyFailure: null,
  waitsFor: [],
};

export const payloadHidden = z
  .literal(true)
  .describe(
    "Set if the caller may not read `data`, `result` and `metadata`, which then hold placeholders.",
  )
  .optional();

const fields = z.object({
  id: z.string(),
  type: z.string(),
  data: z.unknown(),
  queue: z.string(),
  priority: count.describe("9 runs first."),
  status: statusWord.describe("A task that failed and waits for its next attempt is `scheduled`."),
  attempts: count,
  maxAttempts: count,
  createdAt: date,
  runAt: date.nullable(),
  startedAt: date.nullable(),
  finishedAt: date.nullable(),
  workerId: z.string().nullable(),
  fence: count.describe("Log index of the running or last assignment.").nullable(),
  result: z.unknown(),
  error: z.object({ name: z.string(), message: z.string() }).nullable(),
  progress: z
    .number()
    .describe("The latest progress reported by the handler, 0 to 100.")
    .nullable(),
  history: z.array(attempt).describe("The last 20 finished attempts."),
  backoff: backoffAnswer.nullable(),
  timeoutMs: count.nullable(),
  requires: z.array(z.string()),
  idempotencyKey: z.string().nullable(),
  schedule: z.string().describe("The schedule that submitted the task.").nullable(),
  parent: z.string().describe("The task whose handler submitted this one.").nullable(),
  metadata: z.record(z.string(), z.string()),
  deadlineAt: date.nullable(),
  uniqueKey: z.string().nullable(),
  after: z.array(z.string()),
  onDependencyFailure: z.enum(["cancel", "run"]).nullable(),
  waitsFor: z.array(z.string()).describe("Unfinished tasks in `after`."),
  payloadHidden,
});

export const task = fields.meta({ examples: [EXAMPLE] });

const durability = z
  .object({ level: z.literal("quorum"), index: count })
  .describe(
    "A majority of the voters have stored the log up to this index, which includes the task.",
  );

const differs = z
  .array(z.enum(["type", "data"]))
  .describe(
    "Fields in which the existing task with this key differs from the request. Absent if the " +
      "task is identical or new.",
  )
  .optional();

const warnings = z
  .array(z.string())
  .describe("Accepted input that is probably a mistake.")
  .optional();

export const submittedTask = fields
  .extend({ durability, differs, warnings })
  .meta({ examples: [{ ...EXAMPLE, durability: { level: "quorum", index: 41 } }] });

const deathReason = z.enum([
  "attempts_exhausted",
  "timed_out",
  "not_retryable",
  "node_lost",
  "deadline_exceeded",
]);

export const deadLetter = fields
  .extend({ reason: deathReason })
  .meta({ examples: [{ ...EXAMPLE, status: "dead", result: null, reason: "attempts_exhausted" }] });

export const reason = z
  .object({
    code: z.string().describe("Stable; docs/reference/http-api.md lists them."),
    message: z.string(),
    nodes: z
      .array(
        z.object({
          id: z.string(),
          state: z.string(),
          running: count,
          concurrency: count,
          freeSlots: count,
          relativeServiceTime: z.number(),
          missingLabels: z.array(z.string()).optional(),
        }),
      )
      .optional(),
    missingLabels: z.array(z.string()).optional(),
    taskIds: z.array(z.string()).optional(),
    at: date.optional(),
    count: count.optional(),
    limit: count.optional(),
    index: count.optional(),
    term: count.optional(),
  })
  .meta({ examples: [{ code: "queue_paused", message: "queue mail is paused" }] });

export const why = z
  .object({
    id: z.string(),
    status: statusWord,
    queue: z.string(),
    reasons: z
      .array(reason)
      .describe("Everything that blocks the task, or the reason for its state."),
    attempts: z.array(
      z.object({
        attempt: count,
        workerId: z.string(),
        fence: count,
        term: count.nullable(),
        placed: reason.describe("Why this worker was chosen.").nullable(),
        ended: reason.describe("Why the attempt ended.").nullable(),
      }),
    ),
    accepted: z
      .object({ index: count, term: count.nullable(), traceId: z.string().nullable() })
      .describe("The log entry that accepted the task; null if no longer known.")
      .nullable(),
    leader: leader.unwrap().omit({ address: true }),
    commitIndex: count,
    redisAppliedIndex: count,
  })
  .meta({
    examples: [
      {
        id: "01JD3V7Z8Q4W2N6T5R9XKBMCFA",
        status: "pending",
        queue: "mail",
        reasons: [{ code: "queue_paused", message: "queue mail is paused" }],
        attempts: [],
        accepted: { index: 41, term: 1, traceId: null },
        leader: { id: "n3", term: 1 },
        commitIndex: 42,
        redisAppliedIndex: 42,
      },
    ],
  });

export const logLines = z
  .object({
    lines: z.array(
      z.object({
        at: date,
        attempt: count,
        level: z.string(),
        message: z.string(),
        fields: z.record(z.string(), z.unknown()).nullable(),
      }),
    ),
    nextCursor,
  })
  .meta({
    examples: [
      {
        lines: [
          {
            at: "2030-01-31T12:00:00.004Z",
            attempt: 1,
            level: "info",
            message: "counted",
            fields: { count: 25 },
          },
        ],
        nextCursor: null,
      },
    ],
  });
