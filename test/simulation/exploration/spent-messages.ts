// Identifies messages that can never have an effect again. A state behaves the same with or without such a
// message, so the two states are merged.
import type { Message, RaftStatus } from "../../../src/raft/core/index.js";
import type { Server } from "./server.js";

/** The parts of a server's state that determine whether a message can still affect it. */
export interface ReceiverState {
  /** The persisted term, which a crash cannot lower. */
  readonly term: number;
  readonly role: RaftStatus["role"];
  /** The term in which the server has `role`. */
  readonly roleTerm: number;
}

export function receiverStateOf({ core, disk }: Server): ReceiverState {
  const { role = "follower", term: roleTerm = 0 } = core?.status() ?? {};
  return { term: disk.hardState.term, role, roleTerm };
}

/**
 * - A response from an earlier term is ignored (`respondToStale` in step.ts), except for a pre-vote rejection,
 *   and persisted terms never decrease.
 * - A response to a term's candidate or leader is ignored by a server without that role in the term
 *   (`handleVoteResponse`, `progressOf`). Only a server that starts a term can be its candidate, and then its
 *   leader.
 */
export function isSpent(message: Message, { term, role, roleTerm }: ReceiverState): boolean {
  if (message.term > term) return false;
  const isFromEarlierTerm = message.term < term;
  switch (message.kind) {
    case "vote-response":
      if (message.preVote) return false;
      return isFromEarlierTerm || role !== "candidate" || roleTerm !== message.term;
    case "append-response":
    case "heartbeat-response":
    case "snapshot-response":
      if (isFromEarlierTerm) return true;
      return roleTerm !== message.term || (role !== "candidate" && role !== "leader");
    case "catch-up-request":
    case "catch-up-response":
    case "timeout-now":
    case "read-index-response":
      return isFromEarlierTerm;
    case "vote-request":
    case "append-request":
    case "heartbeat":
    case "snapshot-chunk":
    case "read-index-request":
      return false;
  }
}
