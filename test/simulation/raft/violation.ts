// Defines the error that a checker throws when a protocol invariant or the driver contract is violated.

/** The names under which a failing seed reports invariants. */
export type Rule =
  | "election safety"
  | "one vote a term"
  | "persist before answering"
  | "term never goes back"
  | "leader append-only"
  | "log matching"
  | "leader completeness"
  | "commit needs a quorum on disk"
  | "commit never goes back"
  | "state machine safety"
  | "membership overlap"
  | "read index freshness"
  | "linearizability"
  | "liveness after healing"
  | "liveness under lasting cuts"
  | "driver contract"
  | "message form"
  | "core threw"
  | "opening of a scope";

export class Violation extends Error {
  override readonly name = "Violation";

  constructor(
    readonly rule: Rule,
    readonly detail: string,
    options?: ErrorOptions,
  ) {
    super(`${rule}: ${detail}`, options);
  }
}
