// The leader's side of AppendEntries (§3.5, §10.2.2). Appends are pipelined within a flow control window. A
// follower that needs compacted entries gets a snapshot.
import { invariant } from "./errors.js";
import { progressOf } from "./leader-log.js";
import { entryBytes } from "./log-tail.js";
import { maybeSendSnapshot } from "./snapshot-sending.js";
import { logIndex } from "./types.js";
import type { AppendResponse } from "./message.js";
import type { Progress } from "./progress.js";
import type { RaftState } from "./state.js";
import type { Entry, LogIndex, NodeId } from "./types.js";

/**
 * Sends pending appends to every peer, as far as flow control allows. `deferCommitOnly` defers appends that would
 * carry only a new commit index, so that it can travel with the next entries.
 */
export function maybeReplicate(state: RaftState, deferCommitOnly: boolean): void {
  const { leadership } = state;
  if (leadership?.replicationDue !== true) return;
  leadership.replicationDue = deferCommitOnly;
  for (const [id, progress] of leadership.peers) replicateTo(state, id, progress, deferCommitOnly);
}

function replicateTo(
  state: RaftState,
  id: NodeId,
  progress: Progress,
  deferCommitOnly: boolean,
): void {
  const { log, config } = state;
  while (!progress.isPaused()) {
    const end = logIndex(log.lastIndex + 1);
    const entries = log.entries(progress.next, end, config.maxEntriesBytes);
    const isCompacted = entries.length === 0 && progress.next < end;
    if (isCompacted || log.term(logIndex(progress.next - 1)) === undefined) {
      maybeSendSnapshot(state, id, progress);
      return;
    }
    const hasUpdate = entries.length > 0 || (!deferCommitOnly && log.commit > progress.sentCommit);
    if (progress.state === "replicate" && !hasUpdate) return;
    sendAppend(state, id, progress, entries);
    recordSent(state, progress, entries);
    // One empty append is enough to carry the commit index.
    if (entries.length === 0) return;
  }
  if (progress.state === "snapshot") maybeSendSnapshot(state, id, progress);
}

/**
 * Sends an empty append after everything sent so far. The follower rejects it if an earlier append was lost. It
 * bypasses the window, which may be full of lost messages. If the log is compacted past that point, the
 * follower returns to the probe state instead.
 */
export function sendLossProbe(state: RaftState, id: NodeId, progress: Progress): void {
  if (state.log.term(logIndex(progress.next - 1)) === undefined) progress.becomeProbe();
  else sendAppend(state, id, progress, []);
}

function sendAppend(
  state: RaftState,
  to: NodeId,
  { next, admittedAt }: Progress,
  entries: readonly Entry[],
): void {
  const prevLogIndex = logIndex(next - 1);
  const prevLogTerm = state.log.term(prevLogIndex);
  invariant(prevLogTerm !== undefined, "the term of the entry before an append is unknown");
  state.outbox.send({
    kind: "append-request",
    from: state.id,
    to,
    term: state.term,
    admittedAt,
    prevLogIndex,
    prevLogTerm,
    entries,
    leaderCommit: state.log.commit,
  });
}

function recordSent(state: RaftState, progress: Progress, entries: readonly Entry[]): void {
  const bytes = entries.reduce((sum, entry) => sum + entryBytes(entry), 0);
  const lastIndex = logIndex(progress.next - 1 + entries.length);
  progress.recordSent(lastIndex, bytes, state.log.commit);
}

/** Returns true if the follower's match index advanced, so the caller should try to commit. */
export function handleAppendResponse(state: RaftState, message: AppendResponse): boolean {
  const { leadership, log } = state;
  const progress = progressOf(state, message);
  if (leadership === undefined || progress === undefined) return false;
  const { result } = message;
  progress.recentActive = true;
  leadership.replicationDue = true;
  if (result.success) return updateMatch(state, progress, result.matchIndex);
  const lastPossibleMatch = log.lastIndexWithTermAtMost(
    min(result.hintIndex, log.lastIndex),
    result.hintTerm,
    progress.match,
  );
  progress.maybeBacktrack(result.rejectedIndex, lastPossibleMatch);
  return false;
}

/** Records that the follower's log matches up to `match`. Returns whether its match index advanced. */
export function updateMatch(state: RaftState, progress: Progress, match: LogIndex): boolean {
  const { log } = state;
  invariant(match <= log.lastIndex, `match ${match} is past the leader's log ${log.lastIndex}`);
  const advanced = progress.maybeAdvance(match);
  switch (progress.state) {
    case "probe":
      // A stale acknowledgement is not a response to the probe.
      if (advanced || match === progress.match) progress.becomeReplicate();
      break;
    case "replicate":
      break;
    case "snapshot":
      // The follower has enough to continue from the log.
      if (progress.match + 1 >= log.firstIndex()) progress.becomeReplicate();
      break;
  }
  return advanced;
}

/** Resumes from the follower's match index after the transport lost messages in flight. */
export function reportUnreachable(state: RaftState, id: NodeId): void {
  const progress = state.leadership?.peers.get(id);
  if (progress?.state === "replicate") progress.becomeProbe();
}

function min(a: LogIndex, b: LogIndex): LogIndex {
  return a < b ? a : b;
}
