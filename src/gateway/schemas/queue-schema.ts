// What PUT /queues/{name} takes, and queues in the form that HTTP shows.
import { z } from "zod";
import { QUEUE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import type { LimitQueueRequest } from "../../gen/mesh/v1/queue_service.js";
import { ignoredField, repeatedName, requireSameName, validated } from "../http/validated.js";

/** The body of PUT /queues/{name}. */
export const queueLimits = z.strictObject({
  concurrency: z
    .int()
    .min(1)
    .max(MAX.concurrency)
    .describe("Maximum number of running tasks across the mesh.")
    .nullish(),
  rate: z
    .strictObject({
      count: z.int().min(1).max(MAX.rateCount).describe("Starts."),
      perMs: z
        .int()
        .min(1)
        .max(MAX.ratePerMs)
        .describe("Length of the rate window, in milliseconds."),
      burst: z
        .int()
        .min(1)
        .max(MAX.rateCount)
        .describe("Number of tasks that may start together after an idle period.")
        .nullish(),
    })
    .nullish(),
  weight: z
    .int()
    .min(1)
    .max(MAX.weight)
    .describe("Share of task starts relative to other queues. Default 1.")
    .nullish(),
  name: repeatedName,
  paused: z
    .boolean()
    .describe("Must match the current state. Use `/pause` and `/resume` to change it.")
    .nullish(),
  counts: ignoredField,
});

/** What is not named has no limit, and weight 1. @throws HttpProblem 422 naming every field at fault */
export function limitsFrom(
  name: string,
  body: unknown,
): LimitQueueRequest & { readonly paused: boolean | undefined } {
  const { concurrency, rate, weight, paused, name: nameInBody } = validated(queueLimits, body);
  requireSameName(name, nameInBody);
  return {
    name,
    paused: paused ?? undefined,
    limits: {
      concurrency: concurrency ?? 0,
      rate: rate ? { ...rate, burst: rate.burst ?? 0 } : undefined,
      weight: weight ?? 0,
    },
  };
}
