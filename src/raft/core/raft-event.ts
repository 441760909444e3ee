// What a server did that is not seen in the log, and why: for those who look on. Nothing in the protocol goes by it.
import type { LogIndex, NodeId, Term } from "./types.js";

export type VoteRefusal =
  /** It leads, or heard from a leader a moment ago (§4.2.3). */
  | "hears-leader"
  /** Its own log is further (§3.6.1). */
  | "log-behind"
  /** Its vote of that term is given. */
  | "voted"
  /** On trial: it is in that term already. */
  | "known-term";

/** `term` is the one that it is about: in a trial the one that would be begun. */
export type RaftEvent =
  /** Asks whether it would be elected (§9.6). */
  | {
      readonly kind: "pre-vote";
      readonly term: Term;
      /** The transport says that the leader's process has ended: no whole timeout was waited for. */
      readonly leaderGone: boolean;
      /** Since a leader was heard from; undefined where none was, or where it is gone. */
      readonly silentTicks: number | undefined;
    }
  /** Begins a term and asks for votes (§3.4). */
  | {
      readonly kind: "campaign";
      readonly term: Term;
      /** The old leader asked for it (§3.10). */
      readonly isTakeover: boolean;
      /** Those who would elect it, as they said on trial. */
      readonly supporters: readonly NodeId[];
    }
  | {
      readonly kind: "vote";
      readonly term: Term;
      readonly candidate: NodeId;
      readonly onTrial: boolean;
      /** Undefined: the vote was given. */
      readonly refusal: VoteRefusal | undefined;
    }
  | { readonly kind: "elected"; readonly term: Term; readonly votes: readonly NodeId[] }
  | {
      readonly kind: "stepped-down";
      readonly term: Term;
      /** The newer term that ended its own; undefined: it had heard from no quorum (§6.2). */
      readonly newerTerm: Term | undefined;
    }
  /** Hands leadership over (§3.10). */
  | { readonly kind: "transfer"; readonly term: Term; readonly to: NodeId }
  /** A snapshot is on its disk: of its own state, or received in the place of its log (§5). */
  | {
      readonly kind: "snapshot";
      readonly term: Term;
      readonly index: LogIndex;
      readonly received: boolean;
    };
