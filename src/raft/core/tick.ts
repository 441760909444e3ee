// Timer-driven work: election timeouts, heartbeats and check-quorum.
import { maybeCampaign } from "./election.js";
import { broadcastHeartbeat } from "./heartbeat.js";
import { maybeTransferToHigherPriority, tickTransfer } from "./leadership-transfer.js";
import { tickRemovedPeers } from "./membership-change.js";
import { quorumVote } from "./quorum/joint.js";
import { tickForwardedReads } from "./read-index.js";
import { becomeFollower } from "./roles.js";
import { tickSnapshots } from "./snapshot-sending.js";
import { tickEffectivePriority } from "./effective-priority.js";
import type { Leadership, RaftState } from "./state.js";

const SLACK_PER_HEARTBEAT = 4;

/**
 * Advances the timers. `elapsedTicks` is the number of ticks since the last call, more than 1 if the call is late.
 */
export function tick(state: RaftState, elapsedTicks: number): void {
  tickEffectivePriority(state);
  const { leadership } = state;
  if (leadership === undefined) tickFollower(state);
  else tickLeader(state, leadership, elapsedTicks);
}

function tickFollower(state: RaftState): void {
  state.electionElapsed += 1;
  state.leaderContactElapsed += 1;
  tickForwardedReads(state);
  // Slack is for a slow leader. It does not apply before any contact with a leader, or after the leader has
  // exited. Nor does it delay the next pre-vote, which disrupts no leader (§9.6).
  const needsSlack = Number.isFinite(state.leaderContactElapsed) && state.role !== "pre-candidate";
  const slackTicks = needsSlack ? state.slackTicks : 0;
  if (state.electionElapsed >= state.electionTimeout + slackTicks) maybeCampaign(state);
}

function tickLeader(state: RaftState, leadership: Leadership, elapsedTicks: number): void {
  state.leaderContactElapsed += 1;
  // Count at most half a period per call, so that queued responses are read before the next check.
  leadership.quorumElapsed += Math.min(elapsedTicks, state.config.electionTicks / 2);
  if (leadership.quorumElapsed >= state.config.electionTicks) {
    if (hasQuorum(state, leadership)) {
      startQuorumPeriod(state, leadership);
    } else if (leadership.quorumOverdueTicks < state.slackTicks) {
      leadership.quorumOverdueTicks += 1;
    } else {
      becomeFollower(state, state.term, undefined);
      return;
    }
  }
  tickTransfer(state);
  tickSnapshots(state);
  tickRemovedPeers(state);
  leadership.heartbeatElapsed += 1;
  if (isHeartbeatDue(state, leadership)) broadcastHeartbeat(state);
}

function isHeartbeatDue(state: RaftState, leadership: Leadership): boolean {
  const { heartbeatElapsed } = leadership;
  if (heartbeatElapsed < heartbeatInterval(state)) return false;
  return heartbeatElapsed >= state.config.idleHeartbeatTicks || !isIdle(state, leadership);
}

/**
 * Whether a heartbeat would only reset election timers. No message seems lost, and check-quorum already has its
 * responses for this period.
 */
function isIdle({ log }: RaftState, { peers, reads }: Leadership): boolean {
  for (const { recentActive, awaitsHeartbeatResponse, match } of peers.values()) {
    if (!recentActive || awaitsHeartbeatResponse || match < log.lastIndex) return false;
  }
  return reads.pending === 0;
}

/**
 * Slack also lengthens the heartbeat interval, to save CPU time. The interval stays within half an election
 * timeout, because followers may have no slack.
 */
function heartbeatInterval({ config, slackTicks }: RaftState): number {
  const extendedTicks = Math.min(slackTicks / SLACK_PER_HEARTBEAT, config.electionTicks / 2);
  return Math.max(config.heartbeatTicks, Math.floor(extendedTicks));
}

function startQuorumPeriod(state: RaftState, leadership: Leadership): void {
  leadership.quorumElapsed = 0;
  leadership.quorumOverdueTicks = 0;
  maybeTransferToHigherPriority(state);
  for (const progress of leadership.peers.values()) {
    progress.recentActive = false;
    progress.isNewlyAdded = false;
  }
}

/** Check-quorum (§6.2). Only responses count, because a link may work in one direction only. */
function hasQuorum(state: RaftState, { peers }: Leadership): boolean {
  if (!state.config.checkQuorum) return true;
  const quorumResult = quorumVote(state.memberships.current.quorum, (id) => {
    const progress = peers.get(id);
    return id === state.id || progress?.recentActive === true || progress?.isNewlyAdded === true;
  });
  return quorumResult === "won";
}
