// The schemas of responses. Only the OpenAPI document and tests load them: the gateway does not
// validate what it sends.
import { z } from "zod";
import { machineFindings } from "../../contract/resources/overview-schema.js";
import {
  taskIdSchema,
  nodeIdSchema,
  count,
  leader,
  redisState,
  schemaOf,
} from "../../contract/resources/schemas.js";
import { KEY_REMOVAL, KEY_SETTINGS, NAMED_LIMIT } from "../../contract/resources/limit.js";
import { QUEUE } from "../../contract/resources/queue.js";
import { SCHEDULE, SCHEDULE_SYNC } from "../../contract/resources/schedule.js";
import { CLUSTER, COUNTS, VERIFICATION, WORKERS } from "../../contract/resources/cluster.js";
import { STATISTICS } from "../../contract/resources/statistics.js";
import { DEAD_LETTER_GROUP, RETAINED, TASK_RESULTS } from "../../contract/resources/task.js";

export * from "../../contract/resources/schemas.js";
export { overview } from "../../contract/resources/overview-schema.js";

export const queue = schemaOf(QUEUE);
export const key = schemaOf(KEY_SETTINGS);
export const keyRemoval = schemaOf(KEY_REMOVAL);
export const limit = schemaOf(NAMED_LIMIT);
export const schedule = schemaOf(SCHEDULE);
export const scheduleSync = schemaOf(SCHEDULE_SYNC);
export const workers = schemaOf(WORKERS);
export const cluster = schemaOf(CLUSTER);
export const verification = schemaOf(VERIFICATION);
export const statistics = schemaOf(STATISTICS);

export const health = z.object({
  status: z.enum(["healthy", "degraded", "unhealthy"]),
  leader,
  redis: redisState,
  workers: z.object({ total: count, active: count }).nullable(),
  queues: schemaOf(COUNTS),
  reasons: z.array(z.string()).meta({ description: "Why it is not healthy.", examples: [[]] }),
  faultTolerance: z
    .object({
      survivesMachineLoss: z.enum(["yes", "no", "unknown"]),
      reasons: z.array(z.string()).meta({ description: "Why it is not `yes`.", examples: [[]] }),
    })
    .describe(
      "Whether the mesh would survive the loss of any one machine. Does not affect `status`.",
    ),
  readiness: z
    .object({
      ready: z.boolean().meta({ examples: [true] }),
      reasons: z.array(z.string()).meta({ description: "Why it is not ready.", examples: [[]] }),
    })
    .describe("Whether every machine is fully back, so that one may be restarted."),
  findings: machineFindings,
  advice: z
    .array(z.string())
    .meta({ description: "Settings of the machines that should be changed.", examples: [[]] }),
});

export const taskResults = schemaOf(TASK_RESULTS);
export const retained = schemaOf(RETAINED);
export const group = schemaOf(DEAD_LETTER_GROUP);

export const deadLetterActionFields = {
  ids: z.array(taskIdSchema).describe("Dead tasks affected by the call."),
  more: z.boolean().describe("More tasks may match; repeat the call with `nextCursor`."),
  nextCursor: z.string().nullable().describe("Null on the last page."),
};

const unreachable = z
  .array(z.object({ id: nodeIdSchema, reason: z.string() }))
  .meta({ examples: [[]] });
export const linkChange = z.object({
  at: z.array(nodeIdSchema).describe("Peers that applied the change."),
  unreachable: unreachable.describe("Peers that could not be reached."),
});

export const links = z.object({
  links: z.array(
    z.object({
      from: nodeIdSchema,
      to: nodeIdSchema.meta({ examples: ["n2"] }),
      cut: z.boolean(),
      delayMs: count,
      jitterMs: count,
      loss: z.number(),
      duplicate: z.number(),
      bandwidthBytesPerSecond: count,
      forMs: count,
      healsInMs: count.describe("0 if the link does not heal automatically."),
      at: z.array(nodeIdSchema).describe("Peers that have the rule."),
    }),
  ),
  unreachable,
});

export const session = z
  .object({
    name: z.string().describe("The token's name.").nullable(),
    takesToken: z.boolean().describe("Whether calls require a token."),
    may: z.array(
      z.object({
        right: z.enum(["read", "submit", "operate", "admin"]),
        queues: z.array(z.string()).describe("Null means all queues.").nullable(),
      }),
    ),
  })
  .meta({
    examples: [{ name: "ada", takesToken: true, may: [{ right: "read", queues: ["mail"] }] }],
  });

export const problem = z
  .object({
    type: z.string().describe("`urn:taskmesh:problem:` and the code."),
    title: z.string(),
    status: z.int(),
    detail: z.string().describe("A human-readable description of the problem and its remedy."),
    code: z.string().describe("Stable, machine-readable error code."),
    field: z.string().describe("The first invalid field.").optional(),
    errors: z
      .array(z.object({ field: z.string(), message: z.string() }))
      .describe("Up to 20 invalid fields.")
      .optional(),
    instance: z.string().describe("The requested path.").optional(),
  })
  .meta({
    examples: [
      {
        type: "urn:taskmesh:problem:invalid_field",
        title: "Unprocessable Entity",
        status: 422,
        detail: 'priority: must be "high", "normal", "low" or an integer from 0 to 9',
        code: "invalid_field",
        field: "priority",
        errors: [
          {
            field: "priority",
            message: 'must be "high", "normal", "low" or an integer from 0 to 9',
          },
        ],
        instance: "/tasks",
      },
    ],
  });
