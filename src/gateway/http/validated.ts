// Checks a value from outside against a schema; what is wrong comes out as one problem naming fields.
import { z } from "zod";
import { illFormedIn, WELL_FORMED_RULE } from "../../contract/input/text-rule.js";
import { fieldMessage } from "./field-message.js";
import { MAX_LISTED_ERRORS, MAX_VALIDATED_ENTRIES } from "../fixed-bounds.js";
import { type FieldError, invalidFields } from "./problem.js";

/** A response field that a request may repeat, so that a GET response can be sent back with PUT. */
export const ignoredField: z.ZodOptional<z.ZodUnknown> = z
  .unknown()
  .meta({ description: "Ignored.", readOnly: true })
  .optional();

/** The name of a resource, repeated in the body of its PUT request. */
export const repeatedName: z.ZodOptional<z.ZodNullable<z.ZodString>> = z
  .string()
  .describe("Must match the name in the path.")
  .nullish();

/** @throws HttpProblem 422 if the body tries to rename the resource */
export function requireSameName(inPath: string, inBody: string | null | undefined): void {
  if ((inBody ?? inPath) === inPath) return;
  throw invalidFields([
    { field: "name", message: "must match the name in the path, or be omitted" },
  ]);
}

/** The parsed value. Throws HttpProblem 422 "invalid_field". */
export function validated<T>(schema: z.ZodType<T>, value: unknown): T {
  rejectHugeCollections(value, []);
  const illFormed = illFormedIn(value);
  if (illFormed !== undefined) {
    throw invalidFields([{ field: illFormed.join("."), message: WELL_FORMED_RULE }]);
  }
  const parsed = schema.safeParse(value, { error: fieldMessage });
  if (parsed.success) return parsed.data;
  throw invalidFields(onePerField(parsed.error.issues.flatMap(fieldErrors)));
}

/** Zod builds an issue for every bad element, which for one 1 MiB array can exhaust the heap. */
function rejectHugeCollections(value: unknown, path: readonly string[]): void {
  if (typeof value !== "object" || value === null) return;
  const keys = Array.isArray(value) ? [] : Object.keys(value);
  const { length } = Array.isArray(value) ? value : keys;
  if (length > MAX_VALIDATED_ENTRIES) {
    throw invalidFields([
      { field: path.join("."), message: `has too many entries (${length}); /docs lists its limit` },
    ]);
  }
  for (const key of keys) {
    // No schema looks inside a task's data.
    if (key !== "data") rejectHugeCollections(Reflect.get(value, key), [...path, key]);
  }
}

function fieldErrors(issue: z.core.$ZodIssue): readonly FieldError[] {
  const { message } = issue;
  const path = issue.path.map(String);
  if (issue.code === "unrecognized_keys") {
    return issue.keys.map((key) => ({ field: [...path, key].join("."), message }));
  }
  return [{ field: path.join("."), message }];
}

/** The last one of a field is the narrowest: that a number is no safe integer comes before its bound. */
function onePerField(errors: readonly FieldError[]): readonly FieldError[] {
  const byField = new Map(errors.map((error) => [error.field, error]));
  return [...byField.values()].slice(0, MAX_LISTED_ERRORS);
}
