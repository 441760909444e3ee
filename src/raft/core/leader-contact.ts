// Tracks a follower's contact with its leader, and implements leader stickiness (§4.2.3).
import { invariant } from "./errors.js";
import { becomeFollower, startFastElections, resetElectionTimer } from "./roles.js";
import type { RaftState } from "./state.js";
import type { NodeId } from "./types.js";

/** Records a message from `leader`, the leader of the current term. */
export function recordLeaderContact(state: RaftState, leader: NodeId): void {
  invariant(state.role !== "leader", `two leaders in term ${state.term}: ${state.id}, ${leader}`);
  invariant(
    state.leader === undefined || state.leader === leader,
    `two leaders in term ${state.term}: ${String(state.leader)}, ${leader}`,
  );
  if (state.role !== "follower" || state.leader === undefined) {
    becomeFollower(state, state.term, leader);
  } else if (state.fastElectionsLeft > 0) {
    // The leader was reported to have exited, but it is alive.
    state.fastElectionsLeft = 0;
    resetElectionTimer(state);
  }
  state.electionElapsed = 0;
  state.leaderContactElapsed = 0;
}

/**
 * Leader stickiness (§4.2.3): whether this server is the leader or heard from one within the minimum election
 * timeout. If so, it does not let a removed or partitioned server disrupt the cluster. A leader without a
 * quorum steps down and stops sending heartbeats, so stickiness soon expires.
 */
export function hasActiveLeader(state: RaftState, slackTicks = state.slackTicks): boolean {
  if (!state.config.checkQuorum && !state.config.preVote) return false;
  const timeoutTicks = state.config.electionTicks + slackTicks;
  return state.role === "leader" || state.leaderContactElapsed < timeoutTicks;
}

/**
 * Handles the transport's report that the process of `peer` has exited. If it was the leader, this server drops
 * leader stickiness and campaigns as soon as the next heartbeat is overdue.
 *
 * A false report is harmless. If only the outbound link is broken, the next heartbeat cancels the campaign. If
 * both directions are broken, servers that still hear the leader reject the pre-vote. Without pre-vote the
 * campaign would depose the leader, so the report is ignored.
 */
export function handlePeerExit(state: RaftState, peer: NodeId): void {
  if (!state.config.preVote || state.role !== "follower" || state.leader !== peer) return;
  if (state.fastElectionsLeft > 0) return;
  state.leaderContactElapsed = Infinity;
  startFastElections(state);
}
