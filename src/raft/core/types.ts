// Raft's basic types: terms, indexes, node IDs, entries, hard state, configurations and snapshots.

declare const brand: unique symbol;
type Branded<T, Name extends string> = T & { readonly [brand]: Name };

/** Election term (§3.3); 0 before the first election. */
export type Term = Branded<number, "Term">;
/** A position in the log. The first entry has index 1, and 0 means "before the log". */
export type LogIndex = Branded<number, "LogIndex">;
/**
 * A server's ID, unique in its cluster. A server that lost its log has forgotten its votes and
 * acknowledgements, so it may reuse its ID only after its removal has committed.
 */
export type NodeId = Branded<string, "NodeId">;

export const term = (value: number): Term => value as Term;
export const logIndex = (value: number): LogIndex => value as LogIndex;
export const nodeId = (value: string): NodeId => value as NodeId;

/**
 * The kind of a log entry:
 *
 * - "command": data for the state machine, opaque to Raft.
 * - "noop": the first entry that a leader appends in its term (§6.4).
 * - "membership": a complete configuration (§4.3), encoded by `encodeMembership`.
 */
export type EntryKind = "command" | "noop" | "membership";

export interface Entry {
  readonly index: LogIndex;
  readonly term: Term;
  readonly kind: EntryKind;
  /** Empty for a noop. */
  readonly data: Uint8Array;
}

/** State that must be durable before a vote or acknowledgement is sent (figure 3.1, persistent state). */
export interface HardState {
  readonly term: Term;
  /** Candidate that received this server's vote in `term`, if any. */
  readonly vote: NodeId | undefined;
  /**
   * A commit index, possibly stale. Safety does not need it (§3.8), but it lets a restarted server apply
   * entries immediately.
   */
  readonly commit: LogIndex;
}

/** A server in a configuration. */
export interface Member {
  readonly id: NodeId;
  /** The server's network address. Opaque to Raft. */
  readonly address: string;
  /**
   * Distinguishes this member from removed members that had the same ID. Later ones have higher numbers. Opaque
   * to Raft. Undefined means 0.
   */
  readonly incarnation?: number | undefined;
}

/**
 * A cluster configuration. It takes effect as soon as it is appended, whether or not it is committed (§4.1).
 *
 * `voters` are the voters of the new configuration. If `outgoing` is not empty, the configuration is joint, and
 * every decision needs a majority of both `voters` and `outgoing` (§4.3). Learners receive the log but do not
 * vote or count toward a quorum (§4.2.1).
 *
 * No server is both a voter and a learner. A voter being demoted is in `outgoing` and `learnersNext` until the
 * joint configuration ends.
 */
export interface Membership {
  readonly voters: readonly Member[];
  readonly outgoing: readonly Member[];
  readonly learners: readonly Member[];
  readonly learnersNext: readonly Member[];
}

/** Describes a snapshot of the state machine after applying `index`. */
export interface SnapshotMeta {
  readonly index: LogIndex;
  readonly term: Term;
  /** The configuration in effect at `index`. */
  readonly membership: Membership;
  readonly sizeBytes: number;
  /** CRC-32C of the whole content. */
  readonly checksum: number;
}
