// Leader election (§3.4) and pre-vote (§9.6): campaigning, voting and counting votes.
import { mayOfferLog, handleLogOffer } from "./catch-up.js";
import { hasActiveLeader } from "./leader-contact.js";
import { voterIds } from "./membership.js";
import { quorumVote } from "./quorum/joint.js";
import {
  becomeCandidate,
  becomeFollower,
  becomeLeader,
  becomePreCandidate,
  grantVote,
} from "./roles.js";
import { isPromotable } from "./state.js";
import type { VoteRejection } from "./raft-event.js";
import type { VoteRequest, VoteResponse } from "./message.js";
import type { RaftState } from "./state.js";
import type { LogIndex, NodeId, Term } from "./types.js";

/** The position of a log's last entry. Both fields are 0 if the log is empty. */
interface LogEnd {
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
}

/** The server that receives a vote request. */
interface Voter {
  readonly term: Term;
  /** The candidate that it has voted for in `term`, if any. */
  readonly vote: NodeId | undefined;
  /** The leader of `term`, if it knows one. */
  readonly leader: NodeId | undefined;
  readonly log: LogEnd;
}

/** A candidate's request for a vote. */
interface Candidacy {
  readonly from: NodeId;
  /** The term that the candidate wants to lead. */
  readonly term: Term;
  /** The index and term of the candidate's last entry. Both are 0 if its log is empty. */
  readonly lastLogIndex: LogIndex;
  readonly lastLogTerm: Term;
}

/** Starts a campaign, with a pre-vote first if enabled. Does nothing if this server is not eligible to lead. */
export function maybeCampaign(state: RaftState): void {
  if (state.role === "leader" || !isPromotable(state)) return;
  if (!state.config.preVote) {
    campaign(state, false);
    return;
  }
  becomePreCandidate(state);
  requestVotes(state, { preVote: true, transfer: false });
  recordVote(state, state.id, true);
}

/** Starts a real election. The candidate's own vote counts once it is on disk (see `countOwnVote`). */
function campaign(state: RaftState, transfer: boolean): void {
  becomeCandidate(state, transfer);
  requestVotes(state, { preVote: false, transfer });
}

function requestVotes(
  state: RaftState,
  { preVote, transfer }: { readonly preVote: boolean; readonly transfer: boolean },
): void {
  const { log, memberships, outbox } = state;
  for (const to of voterIds(memberships.current.membership)) {
    if (to === state.id) continue;
    const request: VoteRequest = {
      kind: "vote-request",
      from: state.id,
      to,
      term: state.campaign?.term ?? state.term,
      preVote,
      lastLogIndex: log.lastIndex,
      lastLogTerm: log.lastTerm,
      transfer,
    };
    // A real request waits until the candidate's vote and log are durable. Otherwise it could crash and
    // campaign in the same term with a shorter log.
    if (preVote) outbox.send(request);
    else outbox.sendAfterWrite(request);
  }
}

/** Campaigns at the leader's request (§3.10), bypassing pre-vote and leader stickiness. */
export function handleTimeoutNow(state: RaftState): void {
  const canCampaign = state.role === "follower" || state.role === "pre-candidate";
  if (canCampaign && isPromotable(state)) campaign(state, true);
}

/** Whether the candidate's log is at least as up to date as the voter's (§3.6.1). */
function isUpToDate({ lastLogIndex, lastLogTerm }: Candidacy, voterLog: LogEnd): boolean {
  return lastLogTerm === voterLog.lastTerm
    ? lastLogIndex >= voterLog.lastIndex
    : lastLogTerm > voterLog.lastTerm;
}

/**
 * Whether to grant a vote (§3.4, §3.6.1). The caller has made the two terms equal, and saves the vote.
 *
 * A voter supports one candidate per term, and that candidate may repeat its request. No vote goes to a
 * candidate whose log is less up to date. A voter that knows the term's leader may withhold its vote, because no
 * other candidate can win.
 */
export function shouldGrantVote(voter: Voter, request: Candidacy): boolean {
  const hasVoteAvailable = voter.vote === undefined && voter.leader === undefined;
  return isUpToDate(request, voter.log) && (voter.vote === request.from || hasVoteAvailable);
}

/**
 * Whether to grant a pre-vote (§9.6), which says that the voter would support the candidate in a term
 * later than the voter's own. It promises nothing, so an earlier vote does not matter.
 *
 * The candidate's log must qualify as it does for a vote, and a working leader must not be disrupted.
 *
 * @param isLeaderActive the voter is the leader, or heard from one within the minimum election timeout
 */
export function shouldGrantPreVote(
  voter: Voter,
  request: Candidacy,
  isLeaderActive: boolean,
): boolean {
  return request.term > voter.term && isUpToDate(request, voter.log) && !isLeaderActive;
}

/**
 * Handles a vote or pre-vote request. The candidate need not be a known member, because its configuration may
 * be newer (§4.1).
 */
export function handleVoteRequest(state: RaftState, message: VoteRequest): void {
  const isLogUpToDate = isUpToDate(message, state.log);
  const offersLog = !isLogUpToDate && mayOfferLog(state);
  const emitEvent = (granted: boolean): void =>
    emitVoteEvent(state, message, { granted, isLogUpToDate });
  if (message.preVote) {
    const granted = shouldGrantPreVote(state, message, hasActiveLeader(state));
    emitEvent(granted);
    state.outbox.send({
      kind: "vote-response",
      from: state.id,
      to: message.from,
      term: granted ? message.term : state.term,
      preVote: true,
      granted,
      offersLog,
    });
    return;
  }
  const granted = shouldGrantVote(state, message);
  emitEvent(granted);
  if (granted) grantVote(state, message.from);
  const response: VoteResponse = {
    kind: "vote-response",
    from: state.id,
    to: message.from,
    term: state.term,
    preVote: false,
    granted,
    offersLog,
  };
  if (granted) state.outbox.sendAfterWrite(response);
  else state.outbox.send(response);
}

/**
 * Emits a vote event. Call it before granting the vote, because it derives the rejection reason from the state.
 */
function emitVoteEvent(
  state: RaftState,
  { from: candidate, term, preVote: isPreVote }: VoteRequest,
  { granted, isLogUpToDate }: { readonly granted: boolean; readonly isLogUpToDate: boolean },
): void {
  const rejectionReason = (): VoteRejection => {
    if (isPreVote ? hasActiveLeader(state) : state.leader !== undefined) return "hears-leader";
    if (!isLogUpToDate) return "log-behind";
    return isPreVote ? "known-term" : "voted";
  };
  const details = {
    candidate,
    onTrial: isPreVote,
    refusal: granted ? undefined : rejectionReason(),
  };
  state.outbox.events.push({ kind: "vote", term, ...details });
}

export function handleVoteResponse(state: RaftState, message: VoteResponse): void {
  const expectedRole = message.preVote ? "pre-candidate" : "candidate";
  if (state.role !== expectedRole) return;
  if (message.granted && message.term !== state.campaign?.term) return;
  // A candidate that passed the pre-vote is likely to win without catching up.
  if (message.offersLog && (message.preVote || !state.config.preVote)) {
    handleLogOffer(state, message.from);
  }
  recordVote(state, message.from, message.granted);
}

/** Counts the candidate's own vote once it is on disk. */
export function countOwnVote(state: RaftState): void {
  if (state.role === "candidate") recordVote(state, state.id, true);
}

function recordVote(state: RaftState, from: NodeId, granted: boolean): void {
  const votes = state.campaign?.votes;
  if (votes === undefined) return;
  // A granted vote is final. A rejection may be left over from an earlier pre-vote, so a grant overrides it.
  if (granted || !votes.has(from)) votes.set(from, granted);
  switch (quorumVote(state.memberships.current.quorum, (id) => votes.get(id))) {
    case "pending":
      return;
    case "lost":
      // Nobody leads the new term, so the next campaign needs no slack for a slow leader.
      if (state.role === "candidate") state.leaderContactElapsed = Infinity;
      becomeFollower(state, state.term, undefined);
      return;
    case "won":
      if (state.role === "pre-candidate") campaign(state, false);
      else becomeLeader(state);
  }
}
