// The follower's side of AppendEntries (§3.5). It runs the consistency check, truncates conflicting entries and
// acknowledges new entries once they are on disk.
import { invariant } from "./errors.js";
import { recordLeaderContact } from "./leader-contact.js";
import { logIndex } from "./types.js";
import type { AppendRequest, AppendResponse } from "./message.js";
import type { RaftState, Sender } from "./state.js";
import type { Entry, LogIndex, Term } from "./types.js";

interface FollowerLog {
  /** Entries up to this index are committed, so they match the leader's. They may be compacted. */
  readonly commit: LogIndex;
  /** The term of an entry. Undefined if the entry is compacted or the log ends before `index`. */
  term(index: LogIndex): Term | undefined;
}

/** Consecutive entries of the leader's log. */
interface Append {
  /** The index and term of the entry before `entries`. Both are 0 at the start of the log. */
  readonly prevLogIndex: LogIndex;
  readonly prevLogTerm: Term;
  /** May be empty. */
  readonly entries: readonly { readonly index: LogIndex; readonly term: Term }[];
}

/**
 * The log consistency check (§3.5). Returns "reject" unless the follower has the entry that precedes
 * the request's entries. Otherwise returns how many of those entries, counted from the first, it
 * already has. The caller writes the rest, first deleting its own entries from that position onward.
 */
export function checkConsistency(log: FollowerLog, request: Append): number | "reject" {
  const has = (index: LogIndex, term: Term): boolean =>
    index <= log.commit || log.term(index) === term;
  if (!has(request.prevLogIndex, request.prevLogTerm)) return "reject";
  const firstNew = request.entries.findIndex(({ index, term }) => !has(index, term));
  return firstNew < 0 ? request.entries.length : firstNew;
}

export function handleAppendRequest(state: RaftState, message: AppendRequest): void {
  recordLeaderContact(state, message.from);
  // A snapshot is about to replace the log. The leader will resend these entries.
  if (state.receiving.installing !== undefined) return;
  const { log } = state;
  assertWellFormed(message);
  assertMatchesCommitted(state, message);
  const { prevLogIndex, entries } = message;
  const lastNewIndex = logIndex(prevLogIndex + entries.length);
  if (lastNewIndex <= log.commit) {
    acknowledge(state, message, log.commit);
    return;
  }
  const existingCount = checkConsistency(log, message);
  if (existingCount === "reject") {
    reject(state, message);
    return;
  }
  if (existingCount < entries.length) replaceFrom(state, entries.slice(existingCount));
  const didCommitAdvance = log.commitTo(logIndex(Math.min(message.leaderCommit, lastNewIndex)));
  // Skip the duplicate acknowledgement. If the first was lost, the leader retries with the same commit index,
  // and that request gets a response.
  if (didCommitAdvance && entries.length === 0 && wasAcknowledged(state, message, lastNewIndex))
    return;
  acknowledge(state, message, lastNewIndex);
}

function wasAcknowledged(
  { acknowledged, term }: RaftState,
  { admittedAt }: Sender,
  index: LogIndex,
): boolean {
  const isSameRecipient = acknowledged.term === term && acknowledged.admittedAt === admittedAt;
  return isSameRecipient && index <= acknowledged.index;
}

/**
 * Appends `entries`, truncating the log first if they overlap it. The first entry must be past the end of the
 * log or conflict with the existing entry.
 */
export function replaceFrom(state: RaftState, entries: readonly Entry[]): void {
  const { log, memberships, outbox } = state;
  const first = entries[0];
  invariant(first !== undefined, "nothing to append");
  if (first.index <= log.lastIndex) {
    log.truncateFrom(first.index);
    if (memberships.truncateFrom(first.index)) outbox.membershipChanged = true;
  }
  log.append(entries);
  if (memberships.append(entries)) outbox.membershipChanged = true;
}

type EntrySequence = Pick<AppendRequest, "prevLogIndex" | "prevLogTerm" | "entries" | "term">;

/** Throws unless the entries are contiguous and their terms are ordered and at most the sender's term. */
export function assertWellFormed({
  prevLogIndex,
  prevLogTerm,
  entries,
  term,
}: EntrySequence): void {
  let lastTerm = prevLogTerm;
  for (const [position, entry] of entries.entries()) {
    invariant(
      entry.index === prevLogIndex + 1 + position,
      "the entries of an append are not contiguous",
    );
    invariant(entry.term >= lastTerm && entry.term <= term, "an append's terms are out of order");
    lastTerm = entry.term;
  }
}

/** A leader has every committed entry (§3.6.3), so a conflict with one is a safety violation. */
function assertMatchesCommitted(state: RaftState, message: AppendRequest): void {
  const { log } = state;
  const check = (index: LogIndex, term: number) => {
    if (index > log.commit) return;
    const localTerm = log.term(index);
    invariant(
      localTerm === undefined || localTerm === term,
      `an append from ${message.from} conflicts with the committed entry ${index}`,
    );
  };
  check(message.prevLogIndex, message.prevLogTerm);
  for (const { index, term } of message.entries) check(index, term);
}

function acknowledge(state: RaftState, sender: Sender, matchIndex: LogIndex): void {
  if (!wasAcknowledged(state, sender, matchIndex)) {
    const { admittedAt } = sender;
    state.acknowledged = { term: state.term, admittedAt, index: matchIndex };
  }
  respond(state, sender, { success: true, matchIndex });
}

/** Rejects the append, with a hint at the last entry that could match the leader's log. */
function reject(state: RaftState, message: AppendRequest): void {
  const { log } = state;
  const { prevLogIndex, prevLogTerm } = message;
  const hintIndex = log.lastIndexWithTermAtMost(
    logIndex(Math.min(prevLogIndex, log.lastIndex)),
    prevLogTerm,
    log.commit,
  );
  const hintTerm = log.term(hintIndex);
  invariant(
    hintTerm !== undefined,
    "the hint is at or after the commit index, so it must be in the log",
  );
  respond(state, message, { success: false, rejectedIndex: prevLogIndex, hintIndex, hintTerm });
}

function respond(
  state: RaftState,
  { from: to, admittedAt }: Sender,
  result: AppendResponse["result"],
): void {
  const response: AppendResponse = {
    kind: "append-response",
    from: state.id,
    to,
    term: state.term,
    admittedAt,
    result,
  };
  // A rejection promises nothing, so it need not wait for the disk.
  if (result.success) state.outbox.sendAfterWrite(response);
  else state.outbox.send(response);
}
