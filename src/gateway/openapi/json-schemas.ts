// Converts zod schemas to JSON Schemas, and builds examples from them.
import { z } from "zod";

export type JsonSchema = z.core.JSONSchema.BaseSchema;

const REFERENCE_PREFIX = "#/components/schemas/";
/** ID prefix of unnamed schemas, which are inlined. */
const UNNAMED_PREFIX = "unnamed:";

export interface JsonSchemas {
  /** The named schemas. */
  readonly components: Readonly<Record<string, JsonSchema>>;
  /** Returns the JSON Schema of a registered schema, or a reference if it is named. */
  of(schema: z.ZodType): JsonSchema;
}

/**
 * @param named keyed by their names in the document
 * @param others the other schemas that `of` must support
 */
export function jsonSchemas(
  named: Readonly<Record<string, z.ZodType>>,
  others: Iterable<z.ZodType>,
): JsonSchemas {
  const registry = z.registry<{ id: string }>();
  for (const [id, schema] of Object.entries(named)) registry.add(schema, { id });
  let unnamedCount = 0;
  for (const schema of others) {
    if (!registry.has(schema)) registry.add(schema, { id: `${UNNAMED_PREFIX}${unnamedCount++}` });
  }
  const { schemas } = z.toJSONSchema(registry, {
    io: "input",
    uri: (id) => `${REFERENCE_PREFIX}${id}`,
    override: ({ jsonSchema }) => removeRedundantConstraints(jsonSchema),
  });
  const schemasById = new Map(Object.entries(schemas));
  // An embedded schema must not have its own `$schema` or `$id`.
  for (const schema of schemasById.values()) {
    delete schema.$schema;
    delete schema.$id;
  }
  return {
    components: Object.fromEntries(
      [...schemasById].filter(([id]) => !id.startsWith(UNNAMED_PREFIX)),
    ),
    of(schema) {
      const id = registry.get(schema)?.id ?? "";
      const jsonSchema = schemasById.get(id);
      if (jsonSchema === undefined) throw new Error("the schema was not registered for conversion");
      return id.startsWith(UNNAMED_PREFIX) ? jsonSchema : { $ref: `${REFERENCE_PREFIX}${id}` };
    },
  };
}

/** Removes constraints that are of no use to the reader. */
function removeRedundantConstraints(schema: JsonSchema): void {
  // Every integer has these limits.
  if (schema.minimum === Number.MIN_SAFE_INTEGER) delete schema.minimum;
  if (schema.maximum === Number.MAX_SAFE_INTEGER) delete schema.maximum;
  // The pattern is redundant with the format, or describes the query text of an integer.
  if (schema.format === "date-time" || schema.type === "integer") delete schema.pattern;
  // Omit fields that exist only to be rejected with a specific message.
  for (const [key, field] of Object.entries(schema.properties ?? {})) {
    if (typeof field === "object" && field.not !== undefined) delete schema.properties?.[key];
  }
}

// Builds an example for a schema from the examples of its parts.

/** @param components resolves references */
export function exampleOf(
  schema: JsonSchema,
  components: Readonly<Record<string, JsonSchema>>,
): unknown {
  const exampleOfPart = (part: JsonSchema["items"]): unknown =>
    typeof part === "object" && !Array.isArray(part) ? exampleOf(part, components) : null;
  const [example] = schema.examples ?? [];
  if (example !== undefined) return example;
  const referenced = components[schema.$ref?.slice(REFERENCE_PREFIX.length) ?? ""];
  if (referenced !== undefined) return exampleOfPart(referenced);
  const [first] = schema.anyOf ?? schema.enum ?? [];
  if (schema.anyOf !== undefined) return exampleOfPart(first as JsonSchema);
  if (first !== undefined) return first;
  if (schema.const !== undefined) return schema.const;
  // A list of types means that the value is nullable.
  if (Array.isArray(schema.type)) return null;
  switch (schema.type) {
    case "object": {
      const { properties = {}, required = [] } = schema;
      return Object.fromEntries(required.map((key) => [key, exampleOfPart(properties[key])]));
    }
    case "array":
      return [exampleOfPart(schema.items)];
    case "integer":
    case "number":
      return schema.minimum ?? 0;
    case "boolean":
      return false;
    default:
      return schema.format === "date-time" ? "2030-01-31T12:00:00.000Z" : "…";
  }
}
