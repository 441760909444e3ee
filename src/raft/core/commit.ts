// Advances the leader's commit index. An entry commits when a quorum has it on disk and it is from the leader's
// current term (§3.6.2). A commit frees capacity for proposals and advances configuration changes.
import { invariant } from "./errors.js";
import { maybeAdvanceMembership } from "./membership-change.js";
import { quorumIndex } from "./quorum/joint.js";
import { logIndex } from "./types.js";
import type { RaftState } from "./state.js";
import type { LogIndex, Term } from "./types.js";

interface LeaderLog {
  /** The current commit index. */
  readonly commit: LogIndex;
  /** The term of an entry. Defined for every entry after `commit`. */
  term(index: LogIndex): Term | undefined;
}

/**
 * The commit rule (§3.6.2). Returns the highest index that the leader of `currentTerm` may treat as committed.
 * The entry there must be one that no future leader can overwrite. The commit index never decreases.
 *
 * @param quorumMatchIndex the highest index that a quorum is known to have on disk
 */
export function nextCommitIndex(
  log: LeaderLog,
  currentTerm: Term,
  quorumMatchIndex: LogIndex,
): LogIndex {
  return quorumMatchIndex > log.commit && log.term(quorumMatchIndex) === currentTerm
    ? quorumMatchIndex
    : log.commit;
}

/**
 * Commits the entries stored on a quorum. Entries from earlier terms commit only indirectly, through an entry
 * of the current term.
 */
export function maybeCommit(state: RaftState): void {
  const { leadership, log } = state;
  if (leadership === undefined) return;
  const { peers, uncommitted } = leadership;
  // If the leader is a voter, it counts only the entries on its own disk (§10.2.1).
  const quorumMatchIndex = quorumIndex(state.memberships.current.quorum, (id) =>
    id === state.id ? log.persisted : (peers.get(id)?.match ?? 0),
  );
  invariant(Number.isFinite(quorumMatchIndex), "the leader's configuration has no voters");
  const index = nextCommitIndex(log, state.term, logIndex(quorumMatchIndex));
  if (!log.commitTo(index)) return;
  leadership.replicationDue = true;
  let batch = uncommitted.batches[0];
  while (batch !== undefined && batch.lastIndex <= index) {
    uncommitted.bytes -= batch.bytes;
    uncommitted.batches.shift();
    batch = uncommitted.batches[0];
  }
  maybeAdvanceMembership(state);
}
