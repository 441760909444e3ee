// The public fields of a queue.
import type { QueueControls, QueueLimits, RateLimit } from "../../gen/mesh/v1/queue.js";
import type { Queue, QueueTaskCounts } from "../../gen/mesh/v1/queue_service.js";
import { count, flag, type JsonOf, present, table, text } from "./fields.js";

export const COUNT_ROWS = {
  scheduled: count,
  pending: count,
  running: count,
  completed: count,
  dead: count,
  cancelled: count,
};

export const TASK_COUNTS = table<QueueTaskCounts>()(COUNT_ROWS);

const RATE = table<RateLimit>()({
  count: count.example(10),
  perMs: count.example(1_000),
  burst: count.example(1),
});

const NO_LIMITS: QueueLimits = { concurrency: 0, rate: undefined, weight: 1 };

export const QUEUE = table<
  Queue & QueueControls & QueueLimits,
  "perKey" | "controls" | "limits" | "configured"
>()({
  name: text.example("mail"),
  paused: flag,
  concurrency: count.nullable(0).example(3),
  rate: RATE.nullable(),
  weight: count.example(2),
  counts: TASK_COUNTS.nullable().describe("Null while Redis is unavailable."),
}).via((queue: Queue) => {
  const controls = present(queue.controls);
  return { ...queue, ...controls, ...(controls.limits ?? NO_LIMITS) };
});

export type QueueJson = JsonOf<typeof QUEUE>;
