// The messages that Raft servers exchange. They form one union so that switches can be checked for
// exhaustiveness.
import type { Entry, LogIndex, NodeId, SnapshotMeta, Term } from "./types.js";

interface Envelope {
  readonly from: NodeId;
  readonly to: NodeId;
  /** The sender's term. In a pre-vote request, the term that it would campaign in (§9.6). */
  readonly term: Term;
  /**
   * Set on a leader's append, heartbeat or snapshot chunk, and echoed in the response. It is the index of the
   * configuration that added the receiver in this term, or undefined if the receiver was already a member. The
   * leader uses it to ignore responses from before a server was removed and added again.
   */
  readonly admittedAt?: LogIndex | undefined;
}

/** RequestVote (§3.4) or a pre-vote request (§9.6). */
export interface VoteRequest extends Envelope {
  readonly kind: "vote-request";
  readonly preVote: boolean;
  readonly lastLogIndex: LogIndex;
  readonly lastLogTerm: Term;
  /** The leader requested this election, so voters bypass leader stickiness (§3.10, §4.2.3). */
  readonly transfer: boolean;
}

export interface VoteResponse extends Envelope {
  readonly kind: "vote-response";
  readonly preVote: boolean;
  readonly granted: boolean;
  /**
   * The vote was rejected because the voter's log is more up to date, and the candidate may fetch the missing
   * entries.
   */
  readonly offersLog: boolean;
}

/**
 * Requests the entries after a position in the candidate's log from a voter. Sent after a rejection for an
 * outdated log.
 */
export interface CatchUpRequest extends Envelope {
  readonly kind: "catch-up-request";
  readonly prevLogIndex: LogIndex;
  readonly prevLogTerm: Term;
}

export interface CatchUpResponse extends Envelope {
  readonly kind: "catch-up-response";
  /** Echoed from the request. */
  readonly prevLogIndex: LogIndex;
  readonly prevLogTerm: Term;
  readonly result:
    /** The entries after that position, as many as fit in one message. */
    | { readonly kind: "entries"; readonly entries: readonly Entry[] }
    /**
     * The voter lacks that entry. The hint is its last entry with a term of at most prevLogTerm (fast
     * backtracking, §3.5).
     */
    | { readonly kind: "conflict"; readonly hintIndex: LogIndex; readonly hintTerm: Term }
    | { readonly kind: "compacted" };
}

/** AppendEntries (§3.5). `entries` may be empty. */
export interface AppendRequest extends Envelope {
  readonly kind: "append-request";
  readonly prevLogIndex: LogIndex;
  readonly prevLogTerm: Term;
  readonly entries: readonly Entry[];
  readonly leaderCommit: LogIndex;
}

export interface AppendResponse extends Envelope {
  readonly kind: "append-response";
  readonly result:
    | { readonly success: true; readonly matchIndex: LogIndex }
    | {
        readonly success: false;
        /** The prevLogIndex of the rejected request. The leader uses it to detect stale rejections. */
        readonly rejectedIndex: LogIndex;
        /**
         * Where the leader should probe next: the follower's last entry with a term of at most prevLogTerm
         * (fast backtracking, §3.5).
         */
        readonly hintIndex: LogIndex;
        readonly hintTerm: Term;
      };
}

/** A leader's heartbeat. It also confirms leadership for pending reads (§6.4). */
export interface Heartbeat extends Envelope {
  readonly kind: "heartbeat";
  /**
   * min(receiver's match index, leader's commit index), so it never exceeds what the receiver is known to have.
   */
  readonly commit: LogIndex;
  /** Number of the latest read round; 0 for none. */
  readonly readRound: number;
}

export interface HeartbeatResponse extends Envelope {
  readonly kind: "heartbeat-response";
  readonly readRound: number;
  /**
   * The sender's leadership priority, 0 to 10. A leader transfers leadership to a follower with a higher one.
   */
  readonly leadershipPriority: number;
}

/** One chunk of InstallSnapshot (figure 5.3). */
export interface SnapshotChunk extends Envelope {
  readonly kind: "snapshot-chunk";
  readonly meta: SnapshotMeta;
  readonly offset: number;
  readonly data: Uint8Array;
  readonly done: boolean;
}

/** Reports the progress of a snapshot transfer. The leader continues at `nextOffset`. */
export interface SnapshotResponse extends Envelope {
  readonly kind: "snapshot-response";
  readonly index: LogIndex;
  readonly result:
    | { readonly kind: "progress"; readonly nextOffset: number }
    /** The snapshot is verified and on disk, or was not needed. The log matches up to `matchIndex`. */
    | { readonly kind: "installed"; readonly matchIndex: LogIndex }
    /** The checksum did not match. The leader restarts at offset 0. */
    | { readonly kind: "corrupt" };
}

/** Instructs a voter to campaign immediately (§3.10). */
export interface TimeoutNow extends Envelope {
  readonly kind: "timeout-now";
}

/** A follower's request to the leader for a read index (§6.4). */
export interface ReadIndexRequest extends Envelope {
  readonly kind: "read-index-request";
  readonly requestId: number;
}

export interface ReadIndexResponse extends Envelope {
  readonly kind: "read-index-response";
  readonly requestId: number;
  /** Undefined if the responder is not the leader. */
  readonly readIndex: LogIndex | undefined;
}

export type Message =
  | VoteRequest
  | VoteResponse
  | CatchUpRequest
  | CatchUpResponse
  | AppendRequest
  | AppendResponse
  | Heartbeat
  | HeartbeatResponse
  | SnapshotChunk
  | SnapshotResponse
  | TimeoutNow
  | ReadIndexRequest
  | ReadIndexResponse;
