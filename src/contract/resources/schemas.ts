// Response schemas for OpenAPI, built from the field tables. The SDK must not import this file,
// because it loads zod.
import { z } from "zod";
import { LEADER, REDIS, WORKER } from "./cluster.js";
import { type Codec, cursor, nodeId, type Serialized, type Shape, taskId } from "./fields.js";
import { TASK_COUNTS } from "./queue.js";
import { DEATH_REASON, TASK, TASK_LOG, type TaskJson } from "./task.js";
import { REASON, WHY } from "./why.js";

export const date = z.iso.datetime();
export const count = z.int().min(0);

/** OpenAPI components are matched by identity, so each table has a single schema. */
const tableSchemas = new Map<Shape, z.ZodType>();

/** The schema of a table's JSON form, with an example. */
export function schemaOf<Value>({
  shape,
  sample,
}: Codec<never, Value>): z.ZodType<Serialized<Value>> {
  const schema = tableSchemas.get(shape) ?? build(shape).meta({ examples: [sample] });
  if (shape.kind === "object") tableSchemas.set(shape, schema);
  return schema as z.ZodType<Serialized<Value>>;
}

const SCALARS = {
  string: z.string(),
  count,
  integer: z.int(),
  number: z.number(),
  boolean: z.boolean(),
  time: date,
  any: z.unknown(),
};

function build(shape: Shape): z.ZodType {
  switch (shape.kind) {
    case "literal":
      return z.literal(shape.values);
    case "list":
      return z.array(build(shape.of));
    case "map":
      return z.record(z.string(), build(shape.of));
    case "nullable":
      return build(shape.of).nullable();
    case "optional":
      return build(shape.of).optional();
    case "described":
      return build(shape.of).describe(shape.description);
    case "object": {
      const fields = Object.entries(shape.fields);
      return (
        tableSchemas.get(shape) ??
        z.object(Object.fromEntries(fields.map(([name, field]) => [name, build(field)])))
      );
    }
    default:
      return SCALARS[shape.kind];
  }
}

export const taskIdSchema = schemaOf(taskId);
export const nodeIdSchema = schemaOf(nodeId);
export const address = z.string().meta({ examples: ["127.0.0.1:50051"] });
export const searched = count.describe("Number of tasks scanned.");
export const nextCursor = schemaOf(cursor);
export const leader = schemaOf(LEADER);
export const redisState = schemaOf(REDIS);
export const taskCounts = schemaOf(TASK_COUNTS);
export const worker = schemaOf(WORKER);
export const task = schemaOf(TASK);
export const reason = schemaOf(REASON);
export const why = schemaOf(WHY);
export const logLines = schemaOf(TASK_LOG);

function taskWith<Extra extends z.ZodRawShape>(
  extra: Extra,
  example: object,
): z.ZodType<TaskJson & z.infer<z.ZodObject<Extra>>> {
  const schema: z.ZodType = (build(TASK.shape) as z.ZodObject).extend(extra);
  return schema.meta({
    examples: [{ ...(TASK.sample as TaskJson), ...example }],
  }) as z.ZodType<never>;
}

const durability = z
  .object({ level: z.literal("quorum"), index: count })
  .describe(
    "A majority of the voters have stored the log up to this index, which includes the task.",
  );

const differs = z
  .array(z.enum(["type", "queue", "data"]))
  .describe(
    "Fields in which the existing task with this key differs from the request. Absent if the " +
      "task is identical or new.",
  )
  .optional();

export const submittedTask = taskWith(
  { durability, differs },
  { durability: { level: "quorum", index: 41 } },
);

export type SubmittedTaskJson = z.infer<typeof submittedTask>;

export const deadLetter = taskWith(
  { reason: schemaOf(DEATH_REASON) },
  { status: "dead", result: null, reason: "attempts_exhausted" },
);
