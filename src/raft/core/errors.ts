// Errors for violated invariants. Expected network, disk and peer failures never raise them.

/**
 * Thrown for a state that is impossible in a correct cluster. The cause is a bug in the core or its driver, or
 * the loss of acknowledged data. The node must stop, so do not catch this error and continue.
 */
export class InvariantViolation extends Error {
  override readonly name: string = "InvariantViolation";
}

/**
 * The log lacks entries that this server acknowledged to the leader. Either an older copy of its disk was
 * restored, or another process responded with its ID.
 */
export class LogWentBack extends InvariantViolation {
  override readonly name = "LogWentBack";

  constructor(
    readonly committed: number,
    readonly lastIndex: number,
  ) {
    super(
      `acknowledged entries are lost: ${committed} is committed, the log ends at ` +
        `${lastIndex}. An older copy of this server's data directory was restored, or ` +
        "another process is using its ID: stop that process, or move the directory away " +
        "and start with an empty one to replicate from the other nodes",
    );
  }
}

/** Throws an {@link InvariantViolation} unless `condition` holds. Also enabled in production. */
export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantViolation(message);
}
