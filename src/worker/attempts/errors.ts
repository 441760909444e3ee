// Errors in loading the user's handler module.

export type UserModuleErrorCode =
  /** No file at that path. */
  | "not_found"
  /** It was still loading, or its default export was a promise that had not settled, at the timeout. */
  | "never_settles"
  /** It threw, or did not parse, while it was loaded. */
  | "failed_to_load"
  | "no_default_export"
  /** The default export is not an object that maps type names to handlers. */
  | "not_an_object"
  /** A type's value is not a function and has no handler function. `type` names it. */
  | "not_a_function"
  /** A type has an invalid option. `type` names it. */
  | "bad_option"
  /** A type's name is empty or too long; `type` names it. */
  | "bad_type_name";

/** Thrown when the module named in the config cannot be used; the node does not start. */
export class UserModuleError extends Error {
  override readonly name = "UserModuleError";

  constructor(
    readonly code: UserModuleErrorCode,
    readonly path: string,
    /** The problem, without the path. */
    readonly reason: string,
    options: { readonly type?: string; readonly cause?: unknown } = {},
  ) {
    super(
      `${path}, named by worker.handlers: ${reason}`,
      options.cause === undefined ? undefined : { cause: options.cause },
    );
    this.type = options.type;
  }

  readonly type: string | undefined;
}
