// Holds a value to the schema that stands behind its task type, as whoever sends it does and whoever
// receives it.
import type { SchemaIssue, StandardSchema } from "./standard-schema.js";

export type CheckedValue<Output> =
  | { readonly kind: "value"; readonly value: Output }
  | {
      readonly kind: "fault";
      /** Such as `to.0.address`; empty: the value as a whole. */
      readonly path: string;
      /** What the schema says of it, and how much more it says. */
      readonly message: string;
    };

/** What the schema makes of a value that came as JSON. */
export async function checkValue<Output>(
  schema: StandardSchema<unknown, Output>,
  value: unknown,
): Promise<CheckedValue<Output>> {
  const verdict = await schema["~standard"].validate(value);
  if (verdict.issues === undefined) return { kind: "value", value: verdict.value };
  const [first = { message: "does not match its schema" }, ...others] = verdict.issues;
  const more = others.length === 0 ? "" : ` (and ${others.length} more)`;
  return { kind: "fault", path: pathOf(first), message: first.message + more };
}

function pathOf({ path = [] }: SchemaIssue): string {
  return path.map((step) => String(typeof step === "object" ? step.key : step)).join(".");
}
