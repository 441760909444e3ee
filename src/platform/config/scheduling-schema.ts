// The sections `queue`, `queues` and `balancer`: when tasks run, and on which node.
import { z } from "zod";
import { NAME, NAME_RULE } from "../../contract/input/name-rule.js";
import { QUEUE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { milliseconds } from "./value-types.js";

const MAX_QUEUES = 1_000;

export const queue = z
  .strictObject({
    agingMs: milliseconds(0, 86_400_000)
      .default(60_000)
      .describe(
        "Interval at which a waiting task's priority rises by one, up to 9, to prevent " +
          "starvation. 0 disables aging.",
      ),
  })
  .prefault({});

const queueLimits = z.strictObject({
  concurrency: z
    .int()
    .min(1)
    .max(MAX.concurrency)
    .optional()
    .describe("Maximum concurrent tasks of the queue across the mesh. Default: no limit."),
  rate: z
    .strictObject({
      count: z.int().min(1).max(MAX.rateCount).describe("Starts."),
      perMs: milliseconds(1, MAX.ratePerMs).describe("Rate limit period in milliseconds."),
      burst: z
        .int()
        .min(1)
        .max(MAX.rateCount)
        .optional()
        .describe("Maximum burst of starts after an idle period."),
    })
    .optional()
    .describe("Rate limit on task starts. Default: no limit."),
  weight: z
    .int()
    .min(1)
    .max(MAX.weight)
    .default(1)
    .describe("Share of task starts relative to a queue with weight 1."),
});

export const queues = z
  .record(z.string().regex(NAME, NAME_RULE), queueLimits)
  .refine((all) => Object.keys(all).length <= MAX_QUEUES, `must be at most ${MAX_QUEUES} queues`)
  .default({})
  .describe(
    "Limits by queue name, in the format of PUT /queues/{name}. Limits set at run time " +
      "apply until the queue's entry here changes. The leader's values are used.",
  );

export const balancer = z
  .strictObject({
    policy: z
      .enum(["least-loaded", "power-of-two-choices", "weighted", "label-aware"])
      .default("least-loaded")
      .describe(
        "Policy for choosing among nodes that have a free slot, the task type and the " +
          "required labels.",
      ),
    weights: z
      .array(
        z
          .string()
          .regex(/^[^=]{1,128}=[1-9]\d{0,3}$/, "must be NODE=WEIGHT or LABEL=WEIGHT, 1 to 9999"),
      )
      .max(256)
      .default([])
      .describe(
        "For `weighted`: weights by node ID or label, such as `n1=3` or `big=2`. A node " +
          "uses the weight of its ID, otherwise its highest label weight, otherwise 1.",
      ),
    affinity: z
      .array(z.string().regex(/^.{1,128}=[a-z0-9][a-z0-9-]{0,62}$/, "must be TYPE=LABEL"))
      .max(256)
      .default([])
      .describe(
        "For `label-aware`: the preferred label for each task type, such as `resize=gpu`. " +
          "Applies while nodes with that label have free slots.",
      ),
  })
  .prefault({})
  .describe("Load balancing across nodes. The leader's values are used.");
