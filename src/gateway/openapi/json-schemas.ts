// Converts zod schemas to JSON Schemas, and builds examples from them.
import { z } from "zod";

// JSON Schemas of the zod schemas that check requests and describe answers.

export type JsonSchema = z.core.JSONSchema.BaseSchema;

const REFERENCE = "#/components/schemas/";
/** Of schemas without a name: they are put where they are used. */
const UNNAMED = "unnamed:";

export interface JsonSchemas {
  /** Those with names. */
  readonly components: Readonly<Record<string, JsonSchema>>;
  /** One of those that were given, or a reference to it where it has a name. */
  of(schema: z.ZodType): JsonSchema;
}

/**
 * @param named by the name that each gets in the document
 * @param others whatever else is to be had from `of`
 */
export function jsonSchemas(
  named: Readonly<Record<string, z.ZodType>>,
  others: Iterable<z.ZodType>,
): JsonSchemas {
  const registry = z.registry<{ id: string }>();
  for (const [id, schema] of Object.entries(named)) registry.add(schema, { id });
  let unnamed = 0;
  for (const schema of others) {
    if (!registry.has(schema)) registry.add(schema, { id: `${UNNAMED}${unnamed++}` });
  }
  const { schemas } = z.toJSONSchema(registry, {
    io: "input",
    uri: (id) => `${REFERENCE}${id}`,
    override: ({ jsonSchema }) => tidy(jsonSchema),
  });
  const all = new Map(Object.entries(schemas).map(([id, schema]) => [id, withoutAddress(schema)]));
  return {
    components: Object.fromEntries([...all].filter(([id]) => !id.startsWith(UNNAMED))),
    of(schema) {
      const id = registry.get(schema)?.id ?? "";
      const found = all.get(id);
      if (found === undefined) throw new Error("a schema that was not asked for");
      return id.startsWith(UNNAMED) ? found : { $ref: `${REFERENCE}${id}` };
    },
  };
}

/** The component that a reference names; undefined for what is none. */
function referredName(schema: JsonSchema): string | undefined {
  return schema.$ref?.startsWith(REFERENCE) === true
    ? schema.$ref.slice(REFERENCE.length)
    : undefined;
}

/** Within a document a schema has no address of its own. */
function withoutAddress(schema: JsonSchema): JsonSchema {
  const rest = { ...schema };
  delete rest.$schema;
  delete rest.$id;
  return rest;
}

/** Takes out what says nothing to a reader. */
function tidy(schema: JsonSchema): void {
  // Every whole number has them.
  if (schema.minimum === Number.MIN_SAFE_INTEGER) delete schema.minimum;
  if (schema.maximum === Number.MAX_SAFE_INTEGER) delete schema.maximum;
  // The format says it, or the text of a query stands for a number.
  if (schema.format === "date-time" || schema.type === "integer") delete schema.pattern;
  // A field that is refused with a reason of its own is as good as unknown.
  for (const [key, field] of Object.entries(schema.properties ?? {})) {
    if (typeof field === "object" && field.not !== undefined) delete schema.properties?.[key];
  }
}

// An example of what a schema describes: put together from the examples of its parts.

/** @param components what references name */
export function exampleOf(
  schema: JsonSchema,
  components: Readonly<Record<string, JsonSchema>>,
): unknown {
  const inner = (part: JsonSchema["items"]): unknown =>
    typeof part === "object" && !Array.isArray(part) ? exampleOf(part, components) : null;
  const [given] = schema.examples ?? [];
  if (given !== undefined) return given;
  const referred = components[referredName(schema) ?? ""];
  if (referred !== undefined) return inner(referred);
  const [first] = schema.anyOf ?? schema.enum ?? [];
  if (schema.anyOf !== undefined) return inner(first as JsonSchema);
  if (first !== undefined) return first;
  if (schema.const !== undefined) return schema.const;
  // More than one type is one that may be null.
  if (Array.isArray(schema.type)) return null;
  switch (schema.type) {
    case "object": {
      const { properties = {}, required = [] } = schema;
      return Object.fromEntries(required.map((key) => [key, inner(properties[key])]));
    }
    case "array":
      return [inner(schema.items)];
    case "integer":
    case "number":
      return schema.minimum ?? 0;
    case "boolean":
      return false;
    default:
      return schema.format === "date-time" ? "2030-01-31T12:00:00.000Z" : "…";
  }
}
