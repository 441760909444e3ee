// Messages that are without effect from now on, whatever happens. A state with one of them goes on as
// the state without it does, so that both are taken for the same.
import type { Message, RaftStatus } from "../../src/raft/core/index.js";
import type { Server } from "./server.js";

/** What of a server decides whether a message may still tell it something. */
export interface Listener {
  /** On its disk: no crash takes it back. */
  readonly term: number;
  readonly role: RaftStatus["role"];
  /** Of `role`. */
  readonly roleTerm: number;
}

export function listenerOf({ core, disk }: Server): Listener {
  const { role = "follower", term: roleTerm = 0 } = core?.status() ?? {};
  return { term: disk.hardState.term, role, roleTerm };
}

/**
 * - An answer of a former term is ignored (`respondToStale` in step.ts), but for the refusal of a pre-vote,
 *   and terms on disk do not go back.
 * - An answer to a candidate (a leader) of a term is ignored by who is none in it (`handleVoteResponse`,
 *   `progressOf`), and only who begins a term campaigns in it, or leads it after that.
 */
export function isSpent(message: Message, { term, role, roleTerm }: Listener): boolean {
  if (message.term > term) return false;
  const isFormer = message.term < term;
  switch (message.kind) {
    case "vote-response":
      if (message.preVote) return false;
      return isFormer || role !== "candidate" || roleTerm !== message.term;
    case "append-response":
    case "heartbeat-response":
    case "snapshot-response":
      if (isFormer) return true;
      return roleTerm !== message.term || (role !== "candidate" && role !== "leader");
    case "catch-up-request":
    case "catch-up-response":
    case "timeout-now":
    case "read-index-response":
      return isFormer;
    case "vote-request":
    case "append-request":
    case "heartbeat":
    case "snapshot-chunk":
    case "read-index-request":
      return false;
  }
}
