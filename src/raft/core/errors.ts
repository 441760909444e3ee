// Broken promises of the code. What the network, a disk or a peer may do is never one of them.

/**
 * Thrown where something happened that cannot happen in a correct cluster: a bug here, in the layer
 * that drives the core, or lost acknowledged data. The node must stop; it is not to be caught and
 * carried on from.
 */
export class InvariantViolation extends Error {
  override readonly name: string = "InvariantViolation";
}

/**
 * The leader counts on entries that this server had acknowledged, and its log does not have them: an older
 * copy of its disk was put back, or another process has answered in its name.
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

/** Throws an {@link InvariantViolation} unless `condition` holds; stays on in production. */
export function invariant(condition: boolean, what: string): asserts condition {
  if (!condition) throw new InvariantViolation(what);
}
