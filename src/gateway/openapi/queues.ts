// The calls about queues.
import { z } from "zod";
import { namedPageQuery } from "../query-schema.js";
import { queueLimits } from "../queue-schema.js";
import { count, nextCursor, taskCounts } from "../../contract/resources/schemas.js";
import type { DescribedCalls } from "./described-call.js";
import { byQueue } from "./path-parts.js";

export const queue = z
  .object({
    name: z.string(),
    paused: z.boolean(),
    concurrency: count.nullable(),
    rate: z.object({ count, perMs: count, burst: count }).nullable(),
    weight: count,
    counts: taskCounts.describe("Null while Redis is unavailable.").nullable(),
  })
  .meta({
    examples: [
      {
        name: "mail",
        paused: false,
        concurrency: 3,
        rate: { count: 10, perMs: 1_000, burst: 1 },
        weight: 2,
        counts: { scheduled: 0, pending: 17, running: 3, completed: 80, dead: 0, cancelled: 0 },
      },
    ],
  });

export const queueCalls: DescribedCalls = {
  title: "Queues",
  description: "A queue is created when a task first uses it. Its settings apply across the mesh.",
  calls: {
    "GET /queues": {
      id: "listQueues",
      summary: "List queues",
      description: "Sorted by name.",
      query: namedPageQuery,
      answer: z.object({ queues: z.array(queue), nextCursor }),
    },
    "GET /queues/{name}": {
      id: "getQueue",
      summary: "Read a queue",
      path: byQueue,
      answer: queue,
    },
    "PUT /queues/{name}": {
      id: "limitQueue",
      summary: "Set queue limits",
      description: "Omitted limits are removed.",
      path: byQueue,
      changes: true,
      body: {
        schema: queueLimits,
        examples: {
          "Three at a time, ten per second": {
            concurrency: 3,
            rate: { count: 10, perMs: 1_000 },
            weight: 2,
          },
          "No limits": {},
        },
      },
      answer: queue,
    },
    "POST /queues/{name}/pause": {
      id: "pauseQueue",
      summary: "Pause a queue",
      description: "No new tasks start; running tasks continue.",
      path: byQueue,
      changes: true,
      answer: queue,
    },
    "POST /queues/{name}/resume": {
      id: "resumeQueue",
      summary: "Resume a queue",
      path: byQueue,
      changes: true,
      answer: queue,
    },
  },
};
