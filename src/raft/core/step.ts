// Handles incoming messages. It compares terms first (§3.3), then dispatches by message kind.
import { handleAppendRequest } from "./append-entries.js";
import { handleCatchUpRequest, handleCatchUpResponse } from "./catch-up.js";
import { maybeCommit } from "./commit.js";
import { handleTimeoutNow, handleVoteRequest, handleVoteResponse } from "./election.js";
import { handleHeartbeat, handleHeartbeatResponse } from "./heartbeat.js";
import { hasActiveLeader } from "./leader-contact.js";
import { maybeSendTimeoutNow } from "./leadership-transfer.js";
import {
  handleReadIndexRequest,
  handleReadIndexResponse,
  maybeConfirmReads,
} from "./read-index.js";
import { handleAppendResponse, updateMatch } from "./replication.js";
import { becomeFollower } from "./roles.js";
import { handleSnapshotChunk } from "./snapshot-receiving.js";
import { handleSnapshotResponse } from "./snapshot-sending.js";
import { effectivePriority } from "./effective-priority.js";
import type { Message, SnapshotResponse } from "./message.js";
import type { RaftState } from "./state.js";

/** Handles one message. Throws `InvariantViolation` for one that a correct cluster never sends. */
export function stepMessage(state: RaftState, message: Message): void {
  if (message.to !== state.id || message.from === state.id) return;
  if (message.term > state.term && !handleHigherTerm(state, message)) return;
  if (message.term < state.term) {
    respondToStale(state, message);
    return;
  }
  dispatch(state, message);
}

/**
 * Handles a message with a higher term, and returns whether to process it. The server adopts the term, except
 * from a pre-vote or from a request that would disrupt a live leader.
 */
function handleHigherTerm(state: RaftState, message: Message): boolean {
  switch (message.kind) {
    case "vote-request": {
      if (message.preVote) return true;
      // The pre-vote has already allowed for a slow leader. Slack that has grown since must not revoke its grant.
      const slackTicks = state.config.preVote ? 0 : state.slackTicks;
      if (!message.transfer && hasActiveLeader(state, slackTicks)) return false;
      break;
    }
    case "vote-response":
      if (message.preVote && message.granted) return true;
      break;
    case "catch-up-request":
      if (hasActiveLeader(state)) return false;
      break;
    case "append-request":
    case "heartbeat":
    case "snapshot-chunk":
      becomeFollower(state, message.term, message.from);
      return true;
    case "catch-up-response":
    case "append-response":
    case "heartbeat-response":
    case "snapshot-response":
    case "timeout-now":
    case "read-index-request":
    case "read-index-response":
      break;
  }
  becomeFollower(state, message.term, undefined);
  return true;
}

/**
 * Handles a message from an earlier term. A stale leader must learn of the new term. Otherwise it could keep
 * leading the others while this server, with its higher term, stays excluded.
 */
function respondToStale(state: RaftState, message: Message): void {
  const envelope = { from: state.id, to: message.from, term: state.term };
  switch (message.kind) {
    case "append-request":
    case "heartbeat":
    case "snapshot-chunk":
      state.outbox.send({
        ...envelope,
        kind: "heartbeat-response",
        readRound: 0,
        leadershipPriority: effectivePriority(state),
      });
      return;
    case "vote-request":
      state.outbox.send({
        ...envelope,
        kind: "vote-response",
        preVote: message.preVote,
        granted: false,
        offersLog: false,
      });
      return;
    case "read-index-request":
      state.outbox.send({
        ...envelope,
        kind: "read-index-response",
        requestId: message.requestId,
        readIndex: undefined,
      });
      return;
    case "vote-response":
      // A pre-vote rejection counts even if the voter's term is behind.
      if (message.preVote && !message.granted) handleVoteResponse(state, message);
      return;
    case "catch-up-request":
    case "catch-up-response":
    case "append-response":
    case "heartbeat-response":
    case "snapshot-response":
    case "timeout-now":
    case "read-index-response":
      return;
  }
}

function dispatch(state: RaftState, message: Message): void {
  switch (message.kind) {
    case "vote-request":
      handleVoteRequest(state, message);
      return;
    case "vote-response":
      handleVoteResponse(state, message);
      return;
    case "catch-up-request":
      handleCatchUpRequest(state, message);
      return;
    case "catch-up-response":
      handleCatchUpResponse(state, message);
      return;
    case "append-request":
      handleAppendRequest(state, message);
      return;
    case "append-response":
      if (handleAppendResponse(state, message)) onMatchAdvanced(state);
      return;
    case "heartbeat":
      handleHeartbeat(state, message);
      return;
    case "heartbeat-response":
      handleHeartbeatResponse(state, message);
      maybeConfirmReads(state);
      return;
    case "snapshot-chunk":
      handleSnapshotChunk(state, message);
      return;
    case "snapshot-response":
      stepSnapshotResponse(state, message);
      return;
    case "timeout-now":
      handleTimeoutNow(state);
      return;
    case "read-index-request":
      handleReadIndexRequest(state, message);
      return;
    case "read-index-response":
      handleReadIndexResponse(state, message);
      return;
  }
}

function stepSnapshotResponse(state: RaftState, message: SnapshotResponse): void {
  const installed = handleSnapshotResponse(state, message);
  if (installed === undefined) return;
  const { progress, match } = installed;
  const advanced = updateMatch(state, progress, match);
  // The log was compacted past this snapshot in the meantime, so the follower needs a newer one.
  if (progress.state === "snapshot") progress.becomeProbe();
  if (advanced) onMatchAdvanced(state);
}

/** Runs after a follower's match index advances. */
function onMatchAdvanced(state: RaftState): void {
  maybeCommit(state);
  maybeSendTimeoutNow(state);
}
