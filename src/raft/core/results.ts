// The results of proposals and leadership transfers, and the core's status.
import type { ProgressState } from "./progress.js";
import type { Role } from "./ready.js";
import type { LogIndex, Member, Membership, NodeId, Term } from "./types.js";

export type ProposalRejection =
  | "not-leader"
  /** A leadership transfer is in progress (§3.10). */
  | "transferring"
  /** The proposal would exceed maxUncommittedBytes. */
  | "too-many-uncommitted";

export type MembershipRejection =
  | "not-leader"
  | "transferring"
  /** A configuration is joint or not yet committed (§4.1). */
  | "change-in-progress"
  /** The leader has not yet committed an entry of its own term. */
  | "term-not-committed"
  | "no-voters"
  /** The server to remove is not a member. */
  | "unknown-member"
  /** A server appears twice in one change. */
  | "duplicate-member"
  | "no-change";

export type Rejected<Reason> = {
  readonly kind: "refused";
  readonly reason: Reason;
  readonly leader: NodeId | undefined;
};

export type ProposeResult<Reason = ProposalRejection> =
  /**
   * `index` is that of the first entry. The proposal succeeded only if the entry committed there has this term.
   */
  { readonly kind: "accepted"; readonly index: LogIndex; readonly term: Term } | Rejected<Reason>;

export type ProposeMembershipResult = ProposeResult<MembershipRejection>;

/** A change to one server. Several can be combined into one configuration change. */
export type MemberChange =
  /** Adds a voter, promotes a learner or changes a voter's address. */
  | { readonly kind: "add-voter"; readonly member: Member }
  /** Adds a learner, demotes a voter or changes a learner's address. */
  | { readonly kind: "add-learner"; readonly member: Member }
  | { readonly kind: "remove"; readonly id: NodeId };

export type TransferRejection =
  "not-leader" | "already-transferring" | "already-leader" | "not-a-voter" | "no-other-voter";

export type TransferResult =
  { readonly kind: "started"; readonly to: NodeId } | Rejected<TransferRejection>;

/** One follower or learner as the leader sees it. */
export interface PeerStatus {
  readonly id: NodeId;
  readonly match: LogIndex;
  readonly next: LogIndex;
  readonly state: ProgressState;
  /** Whether the peer responded in the current check-quorum period. */
  readonly recentActive: boolean;
  readonly inflightMessages: number;
  readonly inflightBytes: number;
  /** Snapshot bytes that the peer is known to have. Defined only in the "snapshot" state. */
  readonly snapshotOffset: number | undefined;
}

export interface RaftStatus {
  readonly id: NodeId;
  readonly role: Role;
  readonly term: Term;
  readonly vote: NodeId | undefined;
  readonly leader: NodeId | undefined;
  /**
   * Ticks since the last contact with a leader. Undefined on the leader, before any contact, or if the leader
   * has exited.
   */
  readonly ticksSinceLeaderContact: number | undefined;
  readonly commit: LogIndex;
  readonly applied: LogIndex;
  readonly lastIndex: LogIndex;
  /** Newest entry that is known to be on this server's disk. */
  readonly persistedIndex: LogIndex;
  readonly membership: Membership;
  /** Index of the entry that holds `membership`; 0 for the bootstrap configuration. */
  readonly membershipIndex: LogIndex;
  readonly transferringTo: NodeId | undefined;
  /** Empty unless this server is the leader. */
  readonly peers: readonly PeerStatus[];
}
