// What can be wrong with what access is decided by.

/** Thrown where tokens or keys cannot be used; the message names the file and what to do. */
export class AccessError extends Error {
  override readonly name = "AccessError";

  /** What a command prints before it exits. */
  get exitLine(): string {
    return this.message;
  }
}
