// The public fields of `GET /attention`: problems with the work, and a summary of each queue.
import type {
  GetAttentionResponse,
  QueueSummary,
  WorkProblem,
} from "../../gen/mesh/v1/attention.js";
import {
  count,
  flag,
  type JsonOf,
  list,
  literal,
  number,
  table,
  text,
  textMap,
  textOrNull,
  time,
} from "./fields.js";

/** Most urgent first. */
export const PROBLEM_KINDS = [
  "no-worker",
  "growing-backlog",
  "stopped",
  "blocked-key",
  "dead-letter-limit",
  "new-errors",
  "failing-queue",
  "failing-schedule",
  "stuck-flow",
  "overdue-backup",
] as const;
export type ProblemKind = (typeof PROBLEM_KINDS)[number];

const PROBLEM = table<WorkProblem>()({
  kind: literal(...PROBLEM_KINDS).from(({ kind }) => kind as ProblemKind),
  message: text.example('queue mail has no worker for type "send": 747 tasks pending'),
  queue: text.describe("Empty for `dead-letter-limit` and `overdue-backup`.").example("mail"),
  type: textOrNull.example("send"),
  count: count.describe("The tasks, attempts or runs that the message refers to.").example(747),
  since: time.nullable().from((problem) => problem.sinceMs),
  filter: textMap
    .describe("The query parameters of `GET /tasks` that list the affected tasks.")
    .example({ status: "pending", queue: "mail", type: "send" }),
  taskId: textOrNull.describe("A task that shows the cause."),
  schedule: textOrNull,
});

const QUEUE_SUMMARY = table<QueueSummary>()({
  name: text.example("mail"),
  problem: literal(...PROBLEM_KINDS)
    .nullable()
    .describe("The kind of its most urgent problem, even if `problems` omits that.")
    .from(({ problem }) => problem as ProblemKind | undefined),
  paused: flag,
  pending: count,
  running: count,
  scheduled: count,
  dead: count,
  oldestWaitingMs: count,
  workers: count.describe(
    "Available workers that can run its tasks, whether or not they are busy.",
  ),
  completedPerSecond: number.describe("Over the last 5 minutes."),
  failureRate: number
    .nullable()
    .describe(
      "The share of the last 5 minutes' attempts that failed, from 0 to 1; null if there were none.",
    ),
  drainMs: count
    .nullable()
    .describe("Estimated time until no task is pending; null if the backlog is not shrinking."),
});

export const ATTENTION = table<GetAttentionResponse & { omitted: number }>()({
  problems: list(PROBLEM).describe("Most urgent first, and at most 50 of each kind."),
  omitted: count.describe("Problems beyond that limit."),
  partial: flag.describe("Only the newest dead tasks were examined."),
  queues: list(QUEUE_SUMMARY).describe("Largest backlog first."),
});

export type AttentionJson = JsonOf<typeof ATTENTION>;
export type WorkProblemJson = JsonOf<typeof PROBLEM>;
export type QueueSummaryJson = JsonOf<typeof QUEUE_SUMMARY>;
