// Transitions between the four roles (figure 3.3). Role, term and vote change only in this module.
import { invariant } from "./errors.js";
import { appendAsLeader, trackMembers } from "./leader-log.js";
import { MAX_LEADERSHIP_PRIORITY } from "./options.js";
import { giveUpForwardedReads, giveUpReads } from "./read-responses.js";
import { logIndex, term as asTerm } from "./types.js";
import { noteCampaignFailed, noteElected } from "./willingness.js";
import { type Campaign, type RaftState, silentTicks } from "./state.js";
import type { NodeId, Term } from "./types.js";

/** Range of the random delay before campaigning when the leader is known to have exited. */
const HASTENED_SPREAD_TICKS = 3;
/**
 * Number of elections that use the short timeout, to allow for split votes. The full timeout applies after
 * that, in case votes are slow.
 */
const HASTENED_ELECTIONS = 3;
const NOTHING = new Uint8Array(0);

/** Becomes a follower in `term`. `leader` is undefined if it is not yet known. */
export function becomeFollower(state: RaftState, term: Term, leader: NodeId | undefined): void {
  invariant(term >= state.term, "the term must not decrease");
  const wasFollower = state.role === "follower";
  if (state.role === "leader") {
    const newerTerm = term > state.term ? term : undefined;
    state.outbox.happenings.push({ kind: "stepped-down", term: state.term, newerTerm });
  }
  noteCampaignFailed(state);
  if (term > state.term) {
    state.term = term;
    state.vote = undefined;
    state.catchUp = undefined;
    giveUpForwardedReads(state);
  }
  giveUpReads(state);
  if (leader !== undefined) {
    state.catchUp = undefined;
    state.hastenedElections = 0;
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
  noteCampaignFailed(state);
  giveUpForwardedReads(state);
  state.role = "pre-candidate";
  state.leader = undefined;
  state.campaign = newCampaign(asTerm(state.term + 1), false);
  state.outbox.happenings.push({
    kind: "pre-vote",
    term: state.campaign.term,
    leaderGone: state.hastenedElections > 0,
    silentTicks: silentTicks(state),
  });
  state.catchUp = undefined;
  resetElectionTimer(state);
  state.hastenedElections = Math.max(0, state.hastenedElections - 1);
}

/** Starts a new term and votes for itself (§3.4). The vote counts once it is on disk. */
export function becomeCandidate(state: RaftState, isTakeover: boolean): void {
  invariant(state.role !== "leader", "a leader does not campaign");
  noteCampaignFailed(state);
  giveUpForwardedReads(state);
  const supporters = granters(state.campaign);
  state.term = asTerm(state.term + 1);
  state.outbox.happenings.push({ kind: "campaign", term: state.term, isTakeover, supporters });
  state.vote = state.id;
  state.role = "candidate";
  state.leader = undefined;
  state.campaign = newCampaign(state.term, isTakeover);
  state.catchUp = undefined;
  resetElectionTimer(state);
}

/** Becomes the leader and appends a no-op, so that it has an entry of its own term to commit (§6.4). */
export function becomeLeader(state: RaftState): void {
  invariant(state.role === "candidate", "only a candidate can become the leader");
  noteElected(state);
  const votes = granters(state.campaign);
  state.outbox.happenings.push({ kind: "elected", term: state.term, votes });
  state.role = "leader";
  state.leader = state.id;
  state.hastenedElections = 0;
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
  appendAsLeader(state, "noop", [NOTHING]);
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
    state.hastenedElections > 0
      ? hastenedTimeout(state)
      : electionTicks + spread(state, electionTicks);
}

/**
 * Shortens the election timeout when the leader is reported to have exited. It still leaves time for one
 * heartbeat, in case the report is wrong.
 */
export function hastenElections(state: RaftState): void {
  state.hastenedElections = HASTENED_ELECTIONS;
  state.electionTimeout = Math.min(state.electionTimeout, hastenedTimeout(state));
}

function hastenedTimeout(state: RaftState): number {
  return state.config.heartbeatTicks + 1 + spread(state, HASTENED_SPREAD_TICKS);
}

/** A random delay in [0, ticks), plus up to `ticks` more for a low leadership priority. */
function spread({ config, leadershipPriority }: RaftState, ticks: number): number {
  const reluctance = 1 - leadershipPriority / MAX_LEADERSHIP_PRIORITY;
  return Math.floor(config.random() * ticks) + Math.round(reluctance * ticks);
}

function granters(campaign: Campaign | undefined): readonly NodeId[] {
  return [...(campaign?.votes ?? [])].filter(([, granted]) => granted).map(([id]) => id);
}

function newCampaign(term: Term, isTakeover: boolean): Campaign {
  return { term, votes: new Map(), isTakeover };
}
