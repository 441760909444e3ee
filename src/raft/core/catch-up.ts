// Log catch-up during elections. A candidate that is rejected for an outdated log fetches the missing entries
// from that voter and campaigns again. Without this, the only server that can reach a majority might never be
// elected (the constrained election scenario of Omni-Paxos, EuroSys 2023, section 2).
//
// A voter's log is a prefix of some leader's log, so adopting it preserves Log Matching (§3.5). The adopted log
// is always more up to date than the one it replaces, so no committed entry is lost (§3.6.1). Adopted entries
// do not count toward a commit and are not acknowledged to any leader. docs/internals/raft.md has the full
// argument.
import { assertWellFormed, replaceFrom } from "./append-entries.js";
import { invariant } from "./errors.js";
import { hasActiveLeader } from "./leader-contact.js";
import { entryBytes } from "./log-tail.js";
import { becomeFollower, resetElectionTimer } from "./roles.js";
import { logIndex, term as asTerm } from "./types.js";
import type { CatchUpRequest, CatchUpResponse } from "./message.js";
import type { CatchUpFetching, RaftState } from "./state.js";
import type { Entry, LogIndex, NodeId, Term } from "./types.js";

/**
 * Whether this voter may offer its log. It does so only if it knows no leader that could update the candidate.
 */
export function mayOfferLog(state: RaftState): boolean {
  return (
    state.config.catchUp &&
    state.leader === undefined &&
    !hasActiveLeader(state) &&
    state.receiving.installing === undefined
  );
}

/** Responds with the entries that follow the candidate's entry, or with a hint at where the logs may match. */
export function handleCatchUpRequest(state: RaftState, message: CatchUpRequest): void {
  if (!mayOfferLog(state)) return;
  const { from, prevLogIndex, prevLogTerm } = message;
  state.outbox.send({
    kind: "catch-up-response",
    from: state.id,
    to: from,
    term: state.term,
    prevLogIndex,
    prevLogTerm,
    result: buildCatchUpResult(state, prevLogIndex, prevLogTerm),
  });
}

function buildCatchUpResult(
  { log, config }: RaftState,
  prevIndex: LogIndex,
  prevTerm: Term,
): CatchUpResponse["result"] {
  const oldest = logIndex(log.firstIndex() - 1);
  if (prevIndex < oldest) return { kind: "compacted" };
  if (log.matches(prevIndex, prevTerm)) {
    const end = logIndex(log.lastIndex + 1);
    const entries = log.entries(logIndex(prevIndex + 1), end, config.maxEntriesBytes);
    return { kind: "entries", entries };
  }
  const from = logIndex(Math.min(prevIndex, log.lastIndex));
  const hintIndex = log.lastIndexWithTermAtMost(from, prevTerm, oldest);
  const hintTerm = log.term(hintIndex);
  invariant(hintTerm !== undefined, "the hint must be in the log or immediately before it");
  return { kind: "conflict", hintIndex, hintTerm };
}

/**
 * Records that a voter rejected a vote or pre-vote because its log is more up to date, and offered that log.
 */
export function handleLogOffer(state: RaftState, voter: NodeId): void {
  const { config, catchUp, log } = state;
  if (!config.catchUp || catchUp?.kind === "writing") return;
  if (catchUp === undefined) {
    startFetch(state, voter, [], log.lastIndex, log.lastTerm);
  } else if (catchUp.voter !== voter && !catchUp.otherVoters.includes(voter)) {
    catchUp.otherVoters.push(voter);
  }
}

/** Requests the entries after `baseIndex` from a voter. */
function startFetch(
  state: RaftState,
  voter: NodeId,
  otherVoters: NodeId[],
  baseIndex: LogIndex,
  baseTerm: Term,
): void {
  const catchUp: CatchUpFetching = {
    kind: "asking",
    voter,
    otherVoters,
    baseIndex,
    baseTerm,
    buffered: [],
    bufferedBytes: 0,
  };
  state.catchUp = catchUp;
  sendCatchUpRequest(state, catchUp);
}

function sendCatchUpRequest(state: RaftState, catchUp: CatchUpFetching): void {
  state.outbox.send({
    kind: "catch-up-request",
    from: state.id,
    to: catchUp.voter,
    term: state.term,
    ...nextFetchPosition(catchUp),
  });
}

function nextFetchPosition({ buffered, baseIndex, baseTerm }: CatchUpFetching) {
  const last = buffered.at(-1);
  return { prevLogIndex: last?.index ?? baseIndex, prevLogTerm: last?.term ?? baseTerm };
}

/**
 * Handles a response in the current term, which the caller has checked. Ignored if the term has a known leader.
 */
export function handleCatchUpResponse(state: RaftState, message: CatchUpResponse): void {
  const { catchUp } = state;
  if (catchUp?.kind !== "asking" || catchUp.voter !== message.from) return;
  if (state.role === "leader" || state.leader !== undefined) return;
  const { prevLogIndex, prevLogTerm } = nextFetchPosition(catchUp);
  if (message.prevLogIndex !== prevLogIndex || message.prevLogTerm !== prevLogTerm) return;
  const { result } = message;
  switch (result.kind) {
    case "entries":
      assertWellFormed({ prevLogIndex, prevLogTerm, entries: result.entries, term: message.term });
      bufferEntries(state, catchUp, result.entries);
      return;
    case "conflict":
      backtrack(state, catchUp, result.hintIndex, result.hintTerm);
      return;
    case "compacted":
      tryNextVoter(state, catchUp);
      return;
  }
}

/**
 * Buffers the received entries, and adopts them once they are more up to date than the local log. That can take
 * several responses, for example if the local log ends in a later term than the first entries received.
 */
function bufferEntries(
  state: RaftState,
  catchUp: CatchUpFetching,
  entries: readonly Entry[],
): void {
  catchUp.buffered.push(...entries);
  catchUp.bufferedBytes += entries.reduce((sum, entry) => sum + entryBytes(entry), 0);
  const last = catchUp.buffered.at(-1);
  if (entries.length === 0 || last === undefined) {
    // The voter has no more entries. It has truncated its log since the rejection, or the request was a
    // duplicate.
    tryNextVoter(state, catchUp);
  } else if (isMoreUpToDate(state, last)) {
    adoptEntries(state, catchUp, last);
  } else if (catchUp.bufferedBytes < state.config.maxCatchUpBytes) {
    state.electionElapsed = 0;
    sendCatchUpRequest(state, catchUp);
  } else {
    tryNextVoter(state, catchUp);
  }
}

function isMoreUpToDate({ log }: RaftState, last: Entry): boolean {
  return last.term > log.lastTerm || (last.term === log.lastTerm && last.index > log.lastIndex);
}

/**
 * Replaces conflicting entries with the buffered ones, and abandons the campaign, which was for the old log.
 *
 * If any entry is truncated, the term is incremented. Otherwise the old term's leader could rely on an earlier
 * acknowledgement and mark the replaced entries committed in a heartbeat.
 */
function adoptEntries(
  state: RaftState,
  { buffered, baseIndex, baseTerm }: CatchUpFetching,
  last: Entry,
) {
  const { log, receiving } = state;
  invariant(
    receiving.installing === undefined,
    "the log must not change while a snapshot is being installed",
  );
  invariant(log.matches(baseIndex, baseTerm), "the log changed during catch-up");
  const newEntries = buffered.filter(({ index, term }) => !log.matches(index, term));
  const [first] = newEntries;
  invariant(first !== undefined, "the adopted log has no new entries");
  const isTruncating = first.index <= log.lastIndex;
  becomeFollower(state, isTruncating ? asTerm(state.term + 1) : state.term, undefined);
  resetElectionTimer(state);
  replaceFrom(state, newEntries);
  state.catchUp = { kind: "writing", through: last.index };
}

/** Searches further back for a matching entry, as a leader does (§3.5). */
function backtrack(
  state: RaftState,
  catchUp: CatchUpFetching,
  hintIndex: LogIndex,
  hintTerm: Term,
): void {
  const { log } = state;
  const from = logIndex(Math.min(hintIndex, log.lastIndex));
  // Every more up-to-date log contains the committed entries, so stop at the commit index.
  const base = log.lastIndexWithTermAtMost(from, hintTerm, log.commit);
  const baseTerm = log.term(base);
  if (catchUp.buffered.length > 0 || base >= catchUp.baseIndex || baseTerm === undefined) {
    tryNextVoter(state, catchUp);
  } else {
    startFetch(state, catchUp.voter, catchUp.otherVoters, base, baseTerm);
  }
}

/** Abandons the current voter and tries the next one, if any. */
function tryNextVoter(state: RaftState, { otherVoters }: CatchUpFetching): void {
  const [next, ...rest] = otherVoters;
  const { log } = state;
  if (next === undefined) state.catchUp = undefined;
  else startFetch(state, next, rest, log.lastIndex, log.lastTerm);
}

/** Returns true, once, when the adopted entries are on disk and the server can campaign again. */
export function finishCatchUp(state: RaftState): boolean {
  const { catchUp, log } = state;
  if (catchUp?.kind !== "writing" || log.persisted < catchUp.through) return false;
  state.catchUp = undefined;
  return true;
}
