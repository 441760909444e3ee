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
  if (leadership === undefined) tickFollower(state, elapsedTicks);
  else tickLeader(state, leadership, elapsedTicks);
}

function tickFollower(state: RaftState, elapsedTicks: number): void {
  state.leaderContactElapsed = advance(state.leaderContactElapsed, elapsedTicks, state.slackTicks);
  tickForwardedReads(state);
  const slackTicks = awaitsSlowServer(state) ? state.slackTicks : 0;
  state.electionElapsed = advance(state.electionElapsed, elapsedTicks, slackTicks);
  if (state.electionElapsed >= state.electionTimeout + slackTicks) maybeCampaign(state);
}

/** Whether a slow server could explain why the election timer has not been reset. */
function awaitsSlowServer({ role, campaign, leaderContactElapsed }: RaftState): boolean {
  // Another pre-vote disrupts no leader (§9.6).
  if (role === "pre-candidate") return false;
  // Another term would discard the votes that are in flight. After a rejection, the vote is probably split.
  if (campaign !== undefined) return [...campaign.votes.values()].every((granted) => granted);
  // There is no leader to wait for before the first contact, or after it has exited.
  return Number.isFinite(leaderContactElapsed);
}

/**
 * Advances a follower's timer. Missed ticks count during the slack, which would otherwise last many times as long on
 * the busy server that causes it. The timeout after it counts calls, so that queued messages are read first.
 */
function advance(timerTicks: number, elapsedTicks: number, slackTicks: number): number {
  return Math.max(timerTicks + 1, Math.min(timerTicks + elapsedTicks, slackTicks));
}

function tickLeader(state: RaftState, leadership: Leadership, elapsedTicks: number): void {
  state.leaderContactElapsed += 1;
  // Count at most half a period per call, so that queued responses are read before the next check.
  const countedTicks = Math.min(elapsedTicks, state.config.electionTicks / 2);
  leadership.quorumElapsed += countedTicks;
  if (leadership.quorumElapsed >= state.config.electionTicks) {
    if (hasQuorum(state, leadership)) {
      startQuorumPeriod(state, leadership);
    } else if (leadership.quorumOverdueTicks < state.slackTicks) {
      leadership.quorumOverdueTicks += countedTicks;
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
