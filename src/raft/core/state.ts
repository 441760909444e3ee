// The state shared by all modules of the core. Roles change only in roles.ts.
import { isVoter } from "./membership.js";
import type { MembershipLog } from "./membership-log.js";
import type { Message } from "./message.js";
import type { RaftConfig } from "./options.js";
import type { Outbox } from "./outbox.js";
import type { Progress } from "./progress.js";
import type { RaftLog } from "./raft-log.js";
import type { Role, SoftState } from "./ready.js";
import type { Entry, HardState, LogIndex, NodeId, SnapshotMeta, Term } from "./types.js";

export interface RaftState {
  readonly config: RaftConfig;
  readonly id: NodeId;
  readonly log: RaftLog;
  readonly memberships: MembershipLog;
  readonly outbox: Outbox;
  readonly disk: DiskState;

  /** Never decreases. */
  term: Term;
  /** Set at most once per term. */
  vote: NodeId | undefined;
  role: Role;
  /** The leader of `term`, if known. */
  leader: NodeId | undefined;

  /** Ticks since this server last heard from a leader, granted a vote, or campaigned. */
  electionElapsed: number;
  /**
   * Randomized for each election in [electionTicks, 2 * electionTicks), plus more for a low priority. Only a
   * few ticks if the leader is known to have exited.
   */
  electionTimeout: number;
  /**
   * Remaining elections that use the short timeout. Set when the leader exits, and cleared on contact with a
   * leader.
   */
  fastElectionsLeft: number;
  /** Extends the election and check-quorum timeouts while servers are short of CPU time. */
  slackTicks: number;
  /** Ticks since the last contact with a leader. Infinity before the first contact (§4.2.3). */
  leaderContactElapsed: number;
  leadershipPriority: number;
  /** Backoff after leadership transfers to this server have failed. See effective-priority.ts. */
  readonly transferBackoff: { failures: number; remainingTicks: number };
  /** The highest index acknowledged to the leader, with the term and `admittedAt` of that acknowledgement. */
  acknowledged: {
    readonly term: Term;
    readonly admittedAt: LogIndex | undefined;
    readonly index: LogIndex;
  };

  /** Defined if and only if the role is candidate or pre-candidate. */
  campaign: Campaign | undefined;
  /** Defined only while no leader is known. */
  catchUp: CatchUp | undefined;
  /** Defined if and only if the role is leader. */
  leadership: Leadership | undefined;
  readonly forwardedReads: ForwardedReads;
  readonly receiving: SnapshotReception;
}

/** Tracks the writes passed to the driver. */
export interface DiskState {
  nextSequence: number;
  /** The hard state of the latest write. */
  written: HardState;
  /** Writes in flight, oldest first. */
  readonly writes: {
    readonly sequence: number;
    readonly term: Term;
    readonly vote: NodeId | undefined;
    /** The snapshot whose last chunk is in this write. */
    readonly completedSnapshot: SnapshotMeta | undefined;
  }[];
  /** Ticks with a write in flight since the last write finished. */
  stalledTicks: number;
  lastSoftState: SoftState;
}

export interface Campaign {
  /** The current term, or the next term during a pre-vote. */
  readonly term: Term;
  readonly votes: Map<NodeId, boolean>;
  /** Whether the election is part of a leadership transfer (§3.10). */
  readonly isTransfer: boolean;
}

/** The state of fetching entries from a voter that rejected this server. See catch-up.ts. */
export type CatchUp =
  | CatchUpFetching
  /** The entries are adopted but not yet durable up to `through`. */
  | { readonly kind: "writing"; readonly through: LogIndex };

export interface CatchUpFetching {
  readonly kind: "asking";
  readonly voter: NodeId;
  /** Other voters that offered their logs, to try if `voter` cannot supply the entries. */
  readonly otherVoters: NodeId[];
  /** The local entry that `buffered` follows. commit <= baseIndex <= lastIndex. */
  readonly baseIndex: LogIndex;
  readonly baseTerm: Term;
  /** Entries received so far, which are not yet more up to date than the local log. */
  readonly buffered: Entry[];
  bufferedBytes: number;
}

export interface Leadership {
  /** All other members, plus removed ones that have not yet learned of their removal. */
  readonly peers: Map<NodeId, Progress>;
  /** Index of the no-op that started the term. */
  readonly termStart: LogIndex;
  /** Whether there may be something to send to followers. */
  replicationDue: boolean;
  heartbeatElapsed: number;
  quorumElapsed: number;
  /** Ticks of slack that check-quorum has used since a quorum last responded. */
  quorumOverdueTicks: number;
  transfer: LeadershipTransfer | undefined;
  readonly uncommitted: UncommittedProposals;
  readonly reads: ReadRounds;
}

export interface LeadershipTransfer {
  readonly to: NodeId;
  elapsed: number;
  timeoutNowSent: boolean;
}

/** The leader's uncommitted proposals, one record per call of `propose`. */
export interface UncommittedProposals {
  readonly batches: { readonly lastIndex: LogIndex; readonly bytes: number }[];
  bytes: number;
}

export interface ReadRequest {
  readonly requestId: number;
  readonly from: NodeId;
}

/** Reads waiting for a quorum to confirm leadership (§6.4). */
export interface ReadRounds {
  /** Not yet part of a round. */
  waiting: ReadRequest[];
  /** Rounds in flight, oldest first. */
  readonly rounds: {
    readonly round: number;
    readonly readIndex: LogIndex;
    readonly requests: readonly ReadRequest[];
  }[];
  lastRound: number;
  /** Requests in `waiting` and `rounds`. */
  pending: number;
}

export interface ForwardedReads {
  /** Keyed by the ID sent to the leader. `elapsed` is in ticks. */
  readonly pending: Map<number, { readonly requestId: number; elapsed: number }>;
  nextId: number;
}

/** The recipient of a response, and the `admittedAt` to echo. */
export type Sender = Pick<Message, "from" | "admittedAt">;

export interface SnapshotReception {
  /** The snapshot being received. */
  partial: { readonly meta: SnapshotMeta; readonly nextOffset: number } | undefined;
  /** A complete snapshot that is being written. The log must not change until the write finishes. */
  installing: { readonly meta: SnapshotMeta; readonly sender: Sender } | undefined;
}

/**
 * Ticks since the last contact with a leader. Undefined on the leader, before any contact, or if the leader has
 * exited.
 */
export function ticksSinceLeaderContact({
  role,
  leaderContactElapsed,
}: RaftState): number | undefined {
  return role !== "leader" && Number.isFinite(leaderContactElapsed)
    ? leaderContactElapsed
    : undefined;
}

/**
 * Whether this server may campaign. It must be a voter in the current configuration, or in the previous one
 * while the current one is uncommitted. A server that is being removed may be the only one whose log is up to
 * date enough to win (§4.2.2).
 */
export function isPromotable(state: RaftState): boolean {
  if (state.receiving.installing !== undefined) return false;
  const { current, previous } = state.memberships;
  if (isVoter(current.membership, state.id)) return true;
  return (
    previous !== undefined &&
    current.index > state.log.commit &&
    isVoter(previous.membership, state.id)
  );
}
