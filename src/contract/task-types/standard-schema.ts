// A copy of the Standard Schema interface, version 1 (https://standardschema.dev). Zod, Valibot and ArkType
// implement it, and none of them is a dependency here.

/** A schema that parses `Input` into `Output`. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    /** Name of the schema library. */
    readonly vendor: string;
    readonly validate: (
      value: unknown,
    ) => ValidationResult<Output> | Promise<ValidationResult<Output>>;
    /** Used only for type inference. */
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export type ValidationResult<Output> =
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

// Validates a value against its task type's schema. Both the sender and the receiver do this.

export type CheckedValue<Output> =
  | { readonly kind: "value"; readonly value: Output }
  | {
      readonly kind: "fault";
      /** Such as `to.0.address`. Empty for the whole value. */
      readonly path: string;
      /** The schema's first issue, and the number of further issues. */
      readonly message: string;
    };

/** Validates a parsed JSON value and returns the schema's output. */
export async function checkValue<Output>(
  schema: StandardSchema<unknown, Output>,
  value: unknown,
): Promise<CheckedValue<Output>> {
  const result = await schema["~standard"].validate(value);
  if (result.issues === undefined) return { kind: "value", value: result.value };
  const [first = { message: "does not match its schema" }, ...others] = result.issues;
  const suffix = others.length === 0 ? "" : ` (and ${others.length} more)`;
  return { kind: "fault", path: pathOf(first), message: first.message + suffix };
}

function pathOf({ path = [] }: SchemaIssue): string {
  return path
    .map((segment) => String(typeof segment === "object" ? segment.key : segment))
    .join(".");
}
