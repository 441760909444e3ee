// Events that explain a server's actions, for observability. The protocol does not depend on them.
import type { LogIndex, NodeId, Term } from "./types.js";

export type VoteRejection =
  /** The voter is the leader or recently heard from one (§4.2.3). */
  | "hears-leader"
  /** The voter's log is more up to date (§3.6.1). */
  | "log-behind"
  /** The voter has already voted in that term. */
  | "voted"
  /** Pre-vote only: the voter has already reached that term. */
  | "known-term";

/** `term` is the term that the event concerns. For a pre-vote, it is the proposed term. */
export type RaftEvent =
  /** The server started a pre-vote (§9.6). */
  | {
      readonly kind: "pre-vote";
      readonly term: Term;
      /** The transport reported that the leader exited, so the election timeout was shortened. */
      readonly leaderGone: boolean;
      /** Ticks since the last contact with a leader. Undefined if there was none or the leader has exited. */
      readonly ticksSinceLeaderContact: number | undefined;
    }
  /** The server started a new term and requested votes (§3.4). */
  | {
      readonly kind: "campaign";
      readonly term: Term;
      /** Whether the election is part of a leadership transfer (§3.10). */
      readonly isTransfer: boolean;
      /** The servers that granted the pre-vote. */
      readonly supporters: readonly NodeId[];
    }
  | {
      readonly kind: "vote";
      readonly term: Term;
      readonly candidate: NodeId;
      readonly onTrial: boolean;
      /** Undefined if the vote was granted. */
      readonly refusal: VoteRejection | undefined;
    }
  | { readonly kind: "elected"; readonly term: Term; readonly votes: readonly NodeId[] }
  | {
      readonly kind: "stepped-down";
      readonly term: Term;
      /** The higher term that deposed the leader. Undefined if check-quorum failed (§6.2). */
      readonly newerTerm: Term | undefined;
    }
  /** The server started a leadership transfer (§3.10). */
  | { readonly kind: "transfer"; readonly term: Term; readonly to: NodeId }
  /** The server saved a snapshot, either its own or one received from the leader (§5). */
  | {
      readonly kind: "snapshot";
      readonly term: Term;
      readonly index: LogIndex;
      readonly received: boolean;
    };
