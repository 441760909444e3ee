// The request schema of PUT and PATCH /queues/{name}, and its conversion to the wire format.
import { z } from "zod";
import { ORDERED_CONCURRENCY_RULE } from "../../contract/input/concurrency-keys.js";
import { QUEUE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { ignoredField, repeatedName } from "../http/validated.js";
import { retention } from "../submissions/submission-schema.js";
import { intBetween } from "./query-schema.js";

export const rate = z.strictObject({
  count: intBetween(1, MAX.rateCount).describe("Starts."),
  perMs: intBetween(1, MAX.ratePerMs).describe("Length of the rate window, in milliseconds."),
  burst: intBetween(1, MAX.rateCount)
    .describe("Number of tasks that may start together after an idle period.")
    .nullish(),
});

const perKey = z
  .strictObject({
    concurrency: intBetween(1, MAX.concurrency)
      .describe("Maximum number of running tasks per key.")
      .nullish(),
    rate: rate.describe("Rate limit on task starts per key.").nullish(),
    ordered: z
      .boolean()
      .describe("Run each key's tasks one at a time, in submission order.")
      .nullish(),
  })
  .refine(({ ordered, concurrency }) => ordered !== true || (concurrency ?? 1) <= 1, {
    path: ["concurrency"],
    error: ORDERED_CONCURRENCY_RULE,
  });

const retainedTasks = intBetween(0, MAX.retainedTasks);

export const queueLimits = z.strictObject({
  concurrency: intBetween(1, MAX.concurrency)
    .describe("Maximum number of running tasks across the mesh.")
    .nullish(),
  rate: rate
    .extend({
      fixedWindow: z
        .boolean()
        .describe(
          "Admit `count` starts at any pace in a window that opens with the first. `burst` has no effect.",
        )
        .nullish(),
    })
    .nullish(),
  weight: intBetween(1, MAX.weight)
    .describe("Share of task starts relative to other queues. Default 1.")
    .nullish(),
  perKey: perKey.describe("Limits for each `concurrencyKey`.").nullish(),
  retention: retention
    .extend({
      completedCount: retainedTasks.describe("Maximum number of completed tasks.").nullish(),
      deadCount: retainedTasks
        .describe("Maximum number of dead tasks, and of cancelled tasks.")
        .nullish(),
    })
    .describe("Applies to tasks submitted from now on.")
    .nullish(),
  workerWaitMs: intBetween(1, MAX.workerWaitMs)
    .describe("How long due tasks may have no worker before that is reported. Default: one minute.")
    .nullish(),
  name: repeatedName,
  paused: z
    .boolean()
    .describe("Must match the current state. Use `/pause` and `/resume` to change it.")
    .nullish(),
  pausedByCopy: ignoredField,
  counts: ignoredField,
});
