// Delivers the result of a read to the local driver, or to the follower that forwarded it (§6.4).
import type { ReadRequest, RaftState } from "./state.js";
import type { LogIndex } from "./types.js";

/** `readIndex` is undefined if the read failed. */
export function respondToRead(
  state: RaftState,
  request: ReadRequest,
  readIndex: LogIndex | undefined,
): void {
  const { requestId, from } = request;
  if (from === state.id) {
    state.outbox.reads.push({ requestId, readIndex });
    return;
  }
  state.outbox.send({
    kind: "read-index-response",
    from: state.id,
    to: from,
    term: state.term,
    requestId,
    readIndex,
  });
}

/** Fails all pending reads when the leader steps down. */
export function failPendingReads(state: RaftState): void {
  const reads = state.leadership?.reads;
  if (reads === undefined) return;
  for (const round of reads.rounds) {
    for (const request of round.requests) respondToRead(state, request, undefined);
  }
  for (const request of reads.waiting) respondToRead(state, request, undefined);
}

/** Fails the reads that were forwarded to a leader that this server no longer follows. */
export function failForwardedReads(state: RaftState): void {
  for (const { requestId } of state.forwardedReads.pending.values()) {
    state.outbox.reads.push({ requestId, readIndex: undefined });
  }
  state.forwardedReads.pending.clear();
}
