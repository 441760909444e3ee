// Majority arithmetic over one set of voters.
import type { NodeId } from "../types.js";

export type VoteResult = "won" | "lost" | "pending";

/** Smallest number of voters that is more than half of them. */
export function majorityOf(voters: number): number {
  return Math.floor(voters / 2) + 1;
}

/**
 * The largest value that a majority of `voters` has reached or passed. Returns Infinity if there are
 * no voters, so that the empty half of a joint quorum imposes no limit.
 *
 * @param progressOf a voter's progress, such as the index of the last entry that it has stored
 */
export function majorityIndex(
  voters: readonly NodeId[],
  progressOf: (id: NodeId) => number,
): number {
  if (voters.length === 0) return Infinity;
  const descending = voters.map(progressOf).sort((a, b) => b - a);
  return descending[majorityOf(voters.length) - 1] ?? 0;
}

/**
 * The state of an election: "won" once a majority of `voters` has granted its vote, "lost" once that
 * has become impossible, and otherwise "pending". Returns "won" if there are no voters, so that the
 * empty half of a joint quorum imposes no limit.
 *
 * @param vote true if the voter granted its vote, false if it denied it, undefined before it responds
 */
export function majorityVote(
  voters: readonly NodeId[],
  vote: (id: NodeId) => boolean | undefined,
): VoteResult {
  let granted = 0;
  let rejected = 0;
  for (const id of voters) {
    const response = vote(id);
    if (response === true) granted += 1;
    if (response === false) rejected += 1;
  }
  if (voters.length === 0 || granted >= majorityOf(voters.length)) return "won";
  return voters.length - rejected < majorityOf(voters.length) ? "lost" : "pending";
}
