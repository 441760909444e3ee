// Checks that votes (§3.6) and acknowledgements of entries and snapshots are persisted before they are sent,
// and survive a crash.
import type { Message, VoteRequest } from "../../../src/raft/core/index.js";
import type { DurableLog } from "./disk.js";
import { Violation } from "./violation.js";

export class DurabilityChecker {
  /** The candidate that each server voted for, by term. */
  readonly #votes = new Map<string, Map<number, string>>();

  /** Checks an outgoing message against its sender's disk. */
  checkMessage(message: Message, disk: DurableLog): void {
    switch (message.kind) {
      case "vote-response":
        if (message.granted && !message.preVote) {
          this.#checkVote(message.from, disk, message.term, message.to);
        }
        return;
      case "append-response":
        if (message.result.success) checkOnDisk(message, disk, message.result.matchIndex);
        return;
      case "snapshot-response":
        if (message.result.kind === "installed") {
          checkOnDisk(message, disk, message.result.matchIndex);
        }
        return;
      case "vote-request":
        if (!message.preVote) checkCandidate(message, disk);
        return;
      case "catch-up-request":
      case "catch-up-response":
      case "append-request":
      case "heartbeat":
      case "heartbeat-response":
      case "snapshot-chunk":
      case "timeout-now":
      case "read-index-request":
      case "read-index-response":
        return;
    }
  }

  /** Checks that a restarted server still has its votes on disk. */
  checkRestart(id: string, disk: DurableLog): void {
    const { term, vote } = disk.hardState;
    for (const [votedIn, candidate] of this.#votes.get(id) ?? []) {
      if (term > votedIn || (term === votedIn && vote === candidate)) continue;
      const detail = `${id} restarted without its vote for ${candidate} in term ${votedIn}`;
      throw new Violation("one vote a term", detail);
    }
  }

  #checkVote(id: string, { hardState }: DurableLog, term: number, candidate: string): void {
    if (hardState.term !== term || hardState.vote !== candidate) {
      const onDisk = `${hardState.term}, ${hardState.vote ?? "nobody"}`;
      const detail = `${id} votes for ${candidate} in ${term}; on disk: ${onDisk}`;
      throw new Violation("persist before answering", detail);
    }
    let votes = this.#votes.get(id);
    if (votes === undefined) {
      votes = new Map();
      this.#votes.set(id, votes);
    }
    const earlier = votes.get(term);
    if (earlier !== undefined && earlier !== candidate) {
      const detail = `${id} voted for ${earlier} and ${candidate} in term ${term}`;
      throw new Violation("one vote a term", detail);
    }
    votes.set(term, candidate);
  }
}

/**
 * Checks that both the entries and the term are on disk. A server that forgot the term could let an older
 * leader truncate the entries.
 */
const checkOnDisk = (message: Message, disk: DurableLog, matchIndex: number): void => {
  if (disk.hardState.term >= message.term && disk.lastIndex() >= matchIndex) return;
  const onDisk = `last index ${disk.lastIndex()}, term ${disk.hardState.term}`;
  const detail = `${message.from} acknowledges index ${matchIndex} in term ${message.term}; on disk: ${onDisk}`;
  throw new Violation("persist before answering", detail);
};

/** Checks that a candidate has persisted its own vote and the log that it advertises. */
const checkCandidate = (
  { from, term, lastLogIndex, lastLogTerm }: VoteRequest,
  disk: DurableLog,
): void => {
  const { hardState } = disk;
  const isVotePersisted = hardState.term === term && hardState.vote === from;
  if (isVotePersisted && disk.term(lastLogIndex) === lastLogTerm) return;
  const last = disk.lastIndex();
  const onDisk = `${last}@${disk.term(last) ?? "?"}, voted ${hardState.vote ?? "nobody"} in ${hardState.term}`;
  const detail = `${from} campaigns in ${term} with ${lastLogIndex}@${lastLogTerm}; on disk: ${onDisk}`;
  throw new Violation("persist before answering", detail);
};
