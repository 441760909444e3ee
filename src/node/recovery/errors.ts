// Reports errors that prevent a recovery or a backup, in one line.

/** Thrown if continuing would lose or damage data. Nothing was changed. */
export class RecoveryRefused extends Error {
  override readonly name = "RecoveryRefused";
  readonly exitLine = this.message;
}

/** Wraps a file system error with the action that failed, and returns other errors unchanged. */
export function rejectionFrom(error: unknown, action: string): unknown {
  if (!(error instanceof Error) || !("syscall" in error)) return error;
  const code = "code" in error ? error.code : undefined;
  if (code === "ENOENT" && error.syscall === "mkdtemp")
    return new RecoveryRefused(`${action}: the directory does not exist; create it first`, {
      cause: error,
    });
  const isFull = code === "ENOSPC" || code === "EDQUOT";
  const remedy = isFull ? "; free some space, or choose another location" : "";
  return new RecoveryRefused(`${action}: ${error.message}${remedy}`, { cause: error });
}
