// The configuration sections for queues, retries and limits.
import { z } from "zod";
import { ORDERED_CONCURRENCY_RULE } from "../../contract/input/concurrency-keys.js";
import { NAME, NAME_RULE } from "../../contract/input/identifiers.js";
import { QUEUE_LIMITS as MAX, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { milliseconds, integer } from "./value-types.js";
import { MAX_JOB_DATA_BYTES, SMALL_VALUE_BYTES } from "../../contract/input/value-limits.js";

// The `queue`, `queues` and `balancer` sections control when and on which node tasks run.

const MAX_QUEUES = 1_000;

export const queue = z
  .strictObject({
    agingMs: milliseconds(0, 86_400_000)
      .default(60_000)
      .describe(
        "Wait after which a task counts as aged. Lower priorities with aged tasks share one start " +
          "in ten, which prevents starvation. 0 disables aging.",
      ),
  })
  .prefault({});

const rate = z.strictObject({
  count: integer(1, MAX.rateCount).describe("Starts."),
  perMs: milliseconds(1, MAX.ratePerMs).describe("Rate limit period in milliseconds."),
  burst: integer(1, MAX.rateCount)
    .optional()
    .describe("Maximum burst of starts after an idle period."),
});

const perKey = z
  .strictObject({
    concurrency: integer(1, MAX.concurrency)
      .describe("Maximum number of running tasks per key.")
      .optional(),
    rate: rate.describe("Rate limit on task starts per key.").optional(),
    ordered: z
      .boolean()
      .describe("Run each key's tasks one at a time, in submission order.")
      .optional(),
  })
  .refine(({ ordered, concurrency }) => ordered !== true || (concurrency ?? 1) <= 1, {
    path: ["concurrency"],
    error: ORDERED_CONCURRENCY_RULE,
  });

const retainedTasks = integer(0, MAX.retainedTasks);
const retention = z.strictObject({
  completedMs: milliseconds(0, SUBMISSION_LIMITS.aheadMs)
    .describe("How long completed tasks are kept.")
    .optional(),
  deadMs: milliseconds(0, SUBMISSION_LIMITS.aheadMs)
    .describe("How long dead and cancelled tasks are kept.")
    .optional(),
  completedCount: retainedTasks.describe("Maximum number of completed tasks.").optional(),
  deadCount: retainedTasks
    .describe("Maximum number of dead tasks, and of cancelled tasks.")
    .optional(),
});

const queueLimits = z.strictObject({
  concurrency: integer(1, MAX.concurrency)
    .optional()
    .describe("Maximum concurrent tasks of the queue across the mesh. Default: no limit."),
  rate: rate.optional().describe("Rate limit on task starts. Default: no limit."),
  weight: integer(1, MAX.weight)
    .default(1)
    .describe("Share of task starts relative to a queue with weight 1."),
  perKey: perKey.optional().describe("Limits that apply to each concurrency key."),
  retention: retention.optional().describe("Retention of tasks submitted to the queue."),
  workerWaitMs: milliseconds(1, MAX.workerWaitMs)
    .describe("How long due tasks may have no worker before that is reported. Default: one minute.")
    .optional(),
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

// Retry settings for failed attempts and for tasks that lost their node.

const backoff = z
  .strictObject({
    type: z
      .enum(["exponential", "fixed"])
      .default("exponential")
      .describe("Retry backoff strategy."),
    delayMs: milliseconds(0, 86_400_000).default(1_000).describe("Delay before the first retry."),
    maxMs: milliseconds(0, 86_400_000)
      .default(3_600_000)
      .describe("Maximum retry delay, including jitter. `up` defaults to 60000."),
    jitter: z
      .number()
      .min(0)
      .max(1)
      .default(0.2)
      .describe("Maximum random jitter, as a fraction of the delay."),
  })
  .prefault({});

const lossDelay = z
  .strictObject({
    delayMs: milliseconds(0, 86_400_000)
      .default(1_000)
      .describe(
        "Retry delay after a task loses its node a second time; it doubles with each " +
          "further loss. The first loss is retried immediately.",
      ),
    maxDelayMs: milliseconds(0, 86_400_000)
      .default(60_000)
      .describe("Maximum retry delay after a node loss."),
  })
  .prefault({});

export const retries = z
  .strictObject({
    maxAttempts: integer(1, 1_000)
      .default(20)
      .describe("Default maximum attempts per task, including the first. `up` defaults to 3."),
    backoff,
    maxLosses: integer(1, 1_000)
      .default(5)
      .describe(
        "Mark a task dead after this many nodes exit or disappear while running it, since " +
          "it may be crashing them.",
      ),
    maxLapses: integer(1, 1_000)
      .default(50)
      .describe(
        "Mark a task dead after this many lease expirations on nodes that stayed alive, " +
          "since it may be blocking them.",
      ),
    lossDelay,
  })
  .prefault({});

export const limits = z
  .strictObject({
    bodyBytes: integer(1_024, 67_108_864)
      .optional()
      .describe(
        "Maximum size of a task's data, and of a request body; larger requests return 413. " +
          "Default: 1 MiB, but 16 MiB for the data of a BullMQ job.",
      ),
    batchBodyBytes: integer(1_024, 268_435_456)
      .default(33_554_432)
      .describe("Maximum body size for POST /tasks/batch."),
    bodiesBytes: integer(1_048_576, 4_294_967_296)
      .default(67_108_864)
      .describe(
        "Maximum total bytes of request bodies that a gateway buffers. Further requests " +
          "wait, and return 503 after 10 s. One eighth is reserved for bodies of up to 16 " +
          "KiB. Each body uses several times its size in memory. Unread responses and " +
          "unread events each have a separate limit of the same size.",
      ),
    batchItems: integer(1, 10_000)
      .default(10_000)
      .describe("Maximum items per batch; larger batches return 422."),
    waitMs: milliseconds(0, 600_000).default(60_000).describe("Maximum `wait` for a read."),
    eventClients: integer(0, 10_000)
      .default(512)
      .describe(
        "Maximum GET /events streams per gateway. The clients with the most get 503 first.",
      ),
    unappliedBytes: integer(1_048_576, 4_294_967_296)
      .default(134_217_728)
      .describe(
        "Maximum committed data not yet written to Redis; above it, submissions return 503.",
      ),
  })
  .prefault({});

type BodyLimit = Pick<z.infer<typeof limits>, "bodyBytes">;

/** The limit for a request body, and for the data of a native task. */
export function maxBodyBytes({ bodyBytes }: BodyLimit): number {
  return bodyBytes ?? SMALL_VALUE_BYTES;
}

/** The limit for data in a transaction, which is how frameworks add their jobs. */
export function maxJobDataBytes({ bodyBytes }: BodyLimit): number {
  return bodyBytes ?? MAX_JOB_DATA_BYTES;
}
