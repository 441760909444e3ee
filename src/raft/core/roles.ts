// Transitions between the four roles (figure 3.3). Role, term and vote change only in this module.
import { invariant } from "./errors.js";
import { appendAsLeader, trackMembers } from "./leader-log.js";
import { MAX_LEADERSHIP_PRIORITY } from "./options.js";
import { failForwardedReads, failPendingReads } from "./read-responses.js";
import { logIndex, term as asTerm } from "./types.js";
import { recordFailedCampaign, resetTransferBackoff } from "./effective-priority.js";
import { type Campaign, type RaftState, ticksSinceLeaderContact } from "./state.js";
import type { NodeId, Term } from "./types.js";

/** Range of the random delay before campaigning when the leader is known to have exited. */
const FAST_ELECTION_JITTER_TICKS = 3;
/**
 * Number of elections that use the short timeout, to allow for split votes. The full timeout applies after
 * that, in case votes are slow.
 */
const FAST_ELECTION_ATTEMPTS = 3;
const EMPTY_DATA = new Uint8Array(0);

/** Becomes a follower in `term`. `leader` is undefined if it is not yet known. */
export function becomeFollower(state: RaftState, term: Term, leader: NodeId | undefined): void {
  invariant(term >= state.term, "the term must not decrease");
  const wasFollower = state.role === "follower";
  if (state.role === "leader") {
    const newerTerm = term > state.term ? term : undefined;
    state.outbox.events.push({ kind: "stepped-down", term: state.term, newerTerm });
  }
  recordFailedCampaign(state);
  if (term > state.term) {
    state.term = term;
    state.vote = undefined;
    state.catchUp = undefined;
    failForwardedReads(state);
  }
  failPendingReads(state);
  if (leader !== undefined) {
    state.catchUp = undefined;
    state.fastElectionsLeft = 0;
  }
  state.role = "follower";
  state.leader = leader;
  state.campaign = undefined;
  state.leadership = undefined;
  // A follower keeps its timer, so a candidate that it does not vote for cannot delay its campaign.
  if (!wasFollower || leader !== undefined) resetElectionTimer(state);
}

/** Starts a pre-vote, which checks that the server could win before it increments its term (§9.6). */
export function becomePreCandidate(state: RaftState): void {
  invariant(state.role !== "leader", "a leader does not campaign");
  recordFailedCampaign(state);
  failForwardedReads(state);
  state.role = "pre-candidate";
  state.leader = undefined;
  state.campaign = newCampaign(asTerm(state.term + 1), false);
  state.outbox.events.push({
    kind: "pre-vote",
    term: state.campaign.term,
    leaderGone: state.fastElectionsLeft > 0,
    ticksSinceLeaderContact: ticksSinceLeaderContact(state),
  });
  state.catchUp = undefined;
  resetElectionTimer(state);
  state.fastElectionsLeft = Math.max(0, state.fastElectionsLeft - 1);
}

/** Starts a new term and votes for itself (§3.4). The vote counts once it is on disk. */
export function becomeCandidate(state: RaftState, isTransfer: boolean): void {
  invariant(state.role !== "leader", "a leader does not campaign");
  recordFailedCampaign(state);
  failForwardedReads(state);
  const supporters = grantedVoters(state.campaign);
  state.term = asTerm(state.term + 1);
  state.outbox.events.push({ kind: "campaign", term: state.term, isTransfer, supporters });
  state.vote = state.id;
  state.role = "candidate";
  state.leader = undefined;
  state.campaign = newCampaign(state.term, isTransfer);
  state.catchUp = undefined;
  resetElectionTimer(state);
}

/** Becomes the leader and appends a no-op, so that it has an entry of its own term to commit (§6.4). */
export function becomeLeader(state: RaftState): void {
  invariant(state.role === "candidate", "only a candidate can become the leader");
  resetTransferBackoff(state);
  const votes = grantedVoters(state.campaign);
  state.outbox.events.push({ kind: "elected", term: state.term, votes });
  state.role = "leader";
  state.leader = state.id;
  state.fastElectionsLeft = 0;
  state.campaign = undefined;
  state.catchUp = undefined;
  state.leadership = {
    peers: new Map(),
    termStart: logIndex(state.log.lastIndex + 1),
    replicationDue: true,
    heartbeatElapsed: 0,
    quorumElapsed: 0,
    quorumOverdueTicks: 0,
    transfer: undefined,
    uncommitted: { batches: [], bytes: 0 },
    reads: { waiting: [], rounds: [], lastRound: 0, pending: 0 },
  };
  trackMembers(state, state.leadership);
  appendAsLeader(state, "noop", [EMPTY_DATA]);
}

/** Records this term's vote and restarts the election timer to give the candidate time to win. */
export function grantVote(state: RaftState, candidate: NodeId): void {
  invariant(state.vote === undefined || state.vote === candidate, "a second vote in one term");
  state.vote = candidate;
  state.catchUp = undefined;
  state.electionElapsed = 0;
}

/**
 * Picks a new random election timeout. A lower priority adds up to one minimum timeout, so that higher-priority
 * servers campaign first.
 */
export function resetElectionTimer(state: RaftState): void {
  const { electionTicks } = state.config;
  state.electionElapsed = 0;
  state.electionTimeout =
    state.fastElectionsLeft > 0
      ? fastElectionTimeout(state)
      : electionTicks + jitterTicks(state, electionTicks);
}

/**
 * Shortens the election timeout when the leader is reported to have exited. It still leaves time for one
 * heartbeat at the normal interval, in case the report is wrong.
 */
export function startFastElections(state: RaftState): void {
  state.fastElectionsLeft = FAST_ELECTION_ATTEMPTS;
  state.electionTimeout = Math.min(state.electionTimeout, fastElectionTimeout(state));
}

function fastElectionTimeout(state: RaftState): number {
  return state.config.heartbeatTicks + 1 + jitterTicks(state, FAST_ELECTION_JITTER_TICKS);
}

/** A random delay in [0, ticks), plus up to `ticks` more for a low leadership priority. */
function jitterTicks({ config, leadershipPriority }: RaftState, ticks: number): number {
  const priorityPenalty = 1 - leadershipPriority / MAX_LEADERSHIP_PRIORITY;
  return Math.floor(config.random() * ticks) + Math.round(priorityPenalty * ticks);
}

function grantedVoters(campaign: Campaign | undefined): readonly NodeId[] {
  return [...(campaign?.votes ?? [])].filter(([, granted]) => granted).map(([id]) => id);
}

function newCampaign(term: Term, isTransfer: boolean): Campaign {
  return { term, votes: new Map(), isTransfer };
}
