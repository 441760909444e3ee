// Derives the list of settings from the schema, with the path, type, range and description of each. Environment
// variables and error messages are built from this list.
import { z } from "zod";
import { configSchema } from "./schema.js";

/** A single setting, as opposed to a section. */
export interface ConfigLeaf {
  readonly path: readonly string[];
  readonly type: "integer" | "number" | "string" | "boolean" | "list" | "object";
  readonly description?: string;
  /** Describes the valid values: "an integer from 1 to 65535". */
  readonly accepts: string;
  /** The values of an enumeration; empty for other leaves. */
  readonly choices: readonly string[];
}

/** The JSON Schema of the config file, as published in docs/cluster.config.schema.json. */
export function configJsonSchema(): z.core.JSONSchema.BaseSchema {
  return {
    title: "taskmesh cluster.config.json",
    ...z.toJSONSchema(configSchema, { io: "input" }),
  };
}

/** Every leaf, in the order of the schema. */
export const configLeaves: readonly ConfigLeaf[] = collectLeaves(configJsonSchema(), []);

/** The valid keys of the section at `path`. Empty if it is not a section. */
export function keysOf(path: readonly string[]): readonly string[] {
  return Object.keys(schemaAt(path)?.properties ?? {});
}

/** The setting at `path`, which may include user-chosen keys. Undefined for a section or an unknown path. */
export function leafAt(path: readonly string[]): ConfigLeaf | undefined {
  const node = schemaAt(path);
  return node === undefined || node.properties !== undefined
    ? undefined
    : collectLeaves(node, path)[0];
}

function schemaAt(path: readonly string[]): z.core.JSONSchema.BaseSchema | undefined {
  let node: z.core.JSONSchema._JSONSchema | undefined = configJsonSchema();
  for (const key of path) {
    if (typeof node !== "object") return undefined;
    node = node.properties?.[key] ?? node.additionalProperties;
  }
  return typeof node === "object" ? node : undefined;
}

function collectLeaves(node: z.core.JSONSchema._JSONSchema, path: readonly string[]): ConfigLeaf[] {
  if (typeof node === "boolean") return [];
  if (node.properties !== undefined) {
    return Object.entries(node.properties).flatMap(([key, child]) =>
      key === "$schema" ? [] : collectLeaves(child, [...path, key]),
    );
  }
  const choices = node.enum?.map(String) ?? [];
  const leaf = { path, type: leafType(node.type), accepts: describeValidValues(node), choices };
  return [node.description === undefined ? leaf : { ...leaf, description: node.description }];
}

function leafType(type: z.core.JSONSchema.BaseSchema["type"]): ConfigLeaf["type"] {
  switch (type) {
    case "integer":
    case "number":
    case "boolean":
    case "object":
      return type;
    case "array":
      return "list";
    default:
      return "string";
  }
}

function describeValidValues(node: z.core.JSONSchema.BaseSchema): string {
  const { minimum, maximum } = node;
  const range =
    minimum === undefined || maximum === undefined ? "" : ` from ${minimum} to ${maximum}`;
  switch (leafType(node.type)) {
    case "integer":
      return `an integer${range}`;
    case "number":
      return `a number${range}`;
    case "boolean":
      return "true or false";
    case "object":
      return "a JSON object";
    case "list":
      return "a list of names";
    case "string":
      return node.enum === undefined ? "a non-empty string" : node.enum.join(", ");
  }
}
