// The request schema of PUT and PATCH /queues/{name}, and its conversion to the wire format.
import { z } from "zod";
import { ORDERED_CONCURRENCY_RULE } from "../../contract/input/concurrency-keys.js";
import { limitPathsOf, wireLimits } from "../../contract/resources/queue.js";
import { QUEUE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import type { LimitQueueRequest } from "../../gen/mesh/v1/queue_service.js";
import { ignoredField, repeatedName, requireSameName, validated } from "../http/validated.js";
import { retention } from "../submissions/submission-schema.js";

const rate = z.strictObject({
  count: z.int().min(1).max(MAX.rateCount).describe("Starts."),
  perMs: z.int().min(1).max(MAX.ratePerMs).describe("Length of the rate window, in milliseconds."),
  burst: z
    .int()
    .min(1)
    .max(MAX.rateCount)
    .describe("Number of tasks that may start together after an idle period.")
    .nullish(),
});

const perKey = z
  .strictObject({
    concurrency: z
      .int()
      .min(1)
      .max(MAX.concurrency)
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

const retainedTasks = z.int().min(0).max(MAX.retainedTasks);

/** The body of PUT /queues/{name}. */
export const queueLimits = z.strictObject({
  concurrency: z
    .int()
    .min(1)
    .max(MAX.concurrency)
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
  weight: z
    .int()
    .min(1)
    .max(MAX.weight)
    .describe("Share of task starts relative to other queues. Default 1.")
    .nullish(),
  perKey: perKey
    .describe(
      "Limits for each `concurrencyKey`. Omit it to keep them, or send null to remove them.",
    )
    .nullish(),
  retention: retention
    .extend({
      completedCount: retainedTasks.describe("Maximum number of completed tasks.").nullish(),
      deadCount: retainedTasks
        .describe("Maximum number of dead tasks, and of cancelled tasks.")
        .nullish(),
    })
    .describe(
      "Applies to tasks submitted from now on. Omit it to keep it, or send null to remove it.",
    )
    .nullish(),
  workerWaitMs: z
    .int()
    .min(1)
    .max(MAX.workerWaitMs)
    .describe(
      "How long due tasks may have no worker before that is reported. Omit it to keep it, or send null for one minute.",
    )
    .nullish(),
  name: repeatedName,
  paused: z
    .boolean()
    .describe("Must match the current state. Use `/pause` and `/resume` to change it.")
    .nullish(),
  counts: ignoredField,
});

/** The body of PATCH /queues/{name}. */
export const queueUpdate = queueLimits.omit({ name: true, paused: true, counts: true });

/** @throws HttpProblem 422 naming every invalid field */
export function updateFrom(name: string, body: unknown): LimitQueueRequest {
  const limits = validated(queueUpdate, body);
  return { name, limits: wireLimits(limits), only: limitPathsOf(limits) };
}

/** @throws HttpProblem 422 naming every invalid field */
export function limitsFrom(
  name: string,
  body: unknown,
): LimitQueueRequest & { readonly paused: boolean | undefined } {
  const { paused, name: nameInBody, ...limits } = validated(queueLimits, body);
  requireSameName(name, nameInBody);
  return {
    name,
    paused: paused ?? undefined,
    limits: wireLimits(limits),
  };
}
