// The interface by which a schema of any library can be used, written out: https://standardschema.dev,
// version 1. Zod, Valibot and ArkType have it; none of them is needed here.

/** A schema that parses `Input` into `Output`. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    /** Name of the schema library. */
    readonly vendor: string;
    readonly validate: (value: unknown) => Verdict<Output> | Promise<Verdict<Output>>;
    /** Used only for type inference. */
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export type Verdict<Output> =
  | { readonly value: Output; readonly issues?: undefined }
  | { readonly issues: readonly SchemaIssue[] };

export interface SchemaIssue {
  readonly message: string;
  /** Path to the invalid value. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The input type of a schema. */
export type InputOf<Schema extends StandardSchema> = NonNullable<
  Schema["~standard"]["types"]
>["input"];

/** The output type of a schema. */
export type OutputOf<Schema extends StandardSchema> = NonNullable<
  Schema["~standard"]["types"]
>["output"];

// Holds a value to the schema that stands behind its task type, as whoever sends it does and whoever
// receives it.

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
