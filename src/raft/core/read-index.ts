// Linearizable reads without a log entry (§6.4). The leader records its commit index, confirms its leadership
// with a quorum and returns that index. Reads that arrive in the meantime share the next round.
import { broadcastHeartbeat } from "./heartbeat.js";
import { quorumIndex } from "./quorum/joint.js";
import { respondToRead } from "./read-responses.js";
import type { ReadIndexRequest, ReadIndexResponse } from "./message.js";
import type { Quorum } from "./quorum/joint.js";
import type { RaftState, ReadRequest } from "./state.js";
import type { LogIndex, NodeId } from "./types.js";

/**
 * Whether the leader's commit index covers everything that earlier leaders committed (§6.4). Reads
 * wait until it does.
 *
 * @param termStart the index of the no-op entry that this leader appended when it was elected
 */
export function isCommitCurrent(commit: LogIndex, termStart: LogIndex): boolean {
  return commit >= termStart;
}

/**
 * Whether a quorum has confirmed that this server was still the leader when `round` began (§6.4).
 * Rounds are numbered upward, and acknowledging a round also acknowledges all earlier ones.
 *
 * @param ackedRoundOf the latest round that a server has acknowledged, or 0; the leader acknowledges its own
 */
export function isRoundConfirmed(
  round: number,
  quorum: Quorum,
  ackedRoundOf: (id: NodeId) => number,
): boolean {
  return quorumIndex(quorum, ackedRoundOf) >= round;
}

/** Starts a local read. A follower forwards it to the leader. */
export function requestRead(state: RaftState, requestId: number): void {
  if (state.role === "leader") {
    admitRead(state, { requestId, from: state.id });
  } else if (
    state.leader === undefined ||
    state.forwardedReads.pending.size >= state.config.maxPendingReads
  ) {
    state.outbox.reads.push({ requestId, readIndex: undefined });
  } else {
    const forwardedId = state.forwardedReads.nextId;
    state.forwardedReads.nextId += 1;
    state.forwardedReads.pending.set(forwardedId, { requestId, elapsed: 0 });
    state.outbox.send({
      kind: "read-index-request",
      from: state.id,
      to: state.leader,
      term: state.term,
      requestId: forwardedId,
    });
  }
}

/** Handles a read forwarded by a follower. The read fails if this server is not the leader. */
export function handleReadIndexRequest(state: RaftState, message: ReadIndexRequest): void {
  admitRead(state, { requestId: message.requestId, from: message.from });
}

function admitRead(state: RaftState, request: ReadRequest): void {
  const reads = state.leadership?.reads;
  if (reads === undefined || reads.pending >= state.config.maxPendingReads) {
    respondToRead(state, request, undefined);
    return;
  }
  reads.waiting.push(request);
  reads.pending += 1;
}

/** Handles the leader's response to a forwarded read. Late responses are ignored. */
export function handleReadIndexResponse(state: RaftState, message: ReadIndexResponse): void {
  const { pending } = state.forwardedReads;
  const read = pending.get(message.requestId);
  if (read === undefined || message.from !== state.leader) return;
  pending.delete(message.requestId);
  state.outbox.reads.push({ requestId: read.requestId, readIndex: message.readIndex });
}

/** Fails forwarded reads that get no response within an election timeout. */
export function tickForwardedReads(state: RaftState): void {
  const { pending } = state.forwardedReads;
  for (const [forwardedId, read] of pending) {
    read.elapsed += 1;
    if (read.elapsed < state.config.electionTicks) continue;
    pending.delete(forwardedId);
    state.outbox.reads.push({ requestId: read.requestId, readIndex: undefined });
  }
}

/**
 * Whether a read round can start. A leader does not know the true commit index until it has committed an entry
 * of its own term.
 */
export function canStartReadRound(state: RaftState): boolean {
  const { leadership } = state;
  return (
    leadership !== undefined &&
    leadership.reads.waiting.length > 0 &&
    isCommitCurrent(state.log.commit, leadership.termStart)
  );
}

/** Starts one round for all waiting reads. */
export function maybeStartReadRound(state: RaftState): void {
  const reads = state.leadership?.reads;
  if (reads === undefined || !canStartReadRound(state)) return;
  reads.lastRound += 1;
  reads.rounds.push({
    round: reads.lastRound,
    readIndex: state.log.commit,
    requests: reads.waiting,
  });
  reads.waiting = [];
  broadcastHeartbeat(state);
  maybeConfirmReads(state);
}

/** Completes the rounds that a quorum has confirmed. Confirming a round also confirms all earlier ones. */
export function maybeConfirmReads(state: RaftState): void {
  const { leadership } = state;
  if (leadership === undefined) return;
  const { reads, peers } = leadership;
  let oldest = reads.rounds[0];
  if (oldest === undefined) return;
  const { quorum } = state.memberships.current;
  const ackedRoundOf = (id: NodeId): number =>
    id === state.id ? reads.lastRound : (peers.get(id)?.ackedRound ?? 0);
  while (oldest !== undefined && isRoundConfirmed(oldest.round, quorum, ackedRoundOf)) {
    for (const request of oldest.requests) respondToRead(state, request, oldest.readIndex);
    reads.pending -= oldest.requests.length;
    reads.rounds.shift();
    oldest = reads.rounds[0];
  }
}
