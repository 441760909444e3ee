// What keeps a recovery or a backup from being done, told in one line.

/** Thrown where going on would lose or damage something; nothing was changed. */
export class RecoveryRefused extends Error {
  override readonly name = "RecoveryRefused";
  readonly exitLine: string;

  constructor(exitLine: string, options?: { readonly cause: unknown }) {
    super(exitLine, options);
    this.exitLine = exitLine;
  }
}

/** What the file system refused, with what was to be done; any other error as it is. */
export function rejectionFrom(error: unknown, what: string): unknown {
  if (!(error instanceof Error) || !("syscall" in error)) return error;
  const isFull = "code" in error && (error.code === "ENOSPC" || error.code === "EDQUOT");
  const remedy = isFull ? "; free some space, or choose another location" : "";
  return new RecoveryRefused(`${what}: ${error.message}${remedy}`, { cause: error });
}
