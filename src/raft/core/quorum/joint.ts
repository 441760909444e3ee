// Joint quorum arithmetic. A decision needs separate majorities of the incoming and outgoing voters (§4.3).
import { majorityIndex, majorityVote } from "./majority.js";
import type { VoteResult } from "./majority.js";
import type { NodeId } from "../types.js";

/**
 * The voters. A quorum is a majority of `incoming`. During a membership change `outgoing` is not empty,
 * and a quorum also needs a majority of it.
 */
export interface Quorum {
  readonly incoming: readonly NodeId[];
  readonly outgoing: readonly NodeId[];
}

/** The largest value that both majorities have reached. Infinity if there are no voters. */
export function quorumIndex(quorum: Quorum, progressOf: (id: NodeId) => number): number {
  return Math.min(
    majorityIndex(quorum.incoming, progressOf),
    majorityIndex(quorum.outgoing, progressOf),
  );
}

/** A vote is won if both majorities are won, and lost if either is lost. */
export function quorumVote(quorum: Quorum, vote: (id: NodeId) => boolean | undefined): VoteResult {
  const incoming = majorityVote(quorum.incoming, vote);
  const outgoing = majorityVote(quorum.outgoing, vote);
  if (incoming === "lost" || outgoing === "lost") return "lost";
  return incoming === "won" && outgoing === "won" ? "won" : "pending";
}
