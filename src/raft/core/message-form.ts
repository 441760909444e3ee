// Validates messages before they reach the core. The core stops on a protocol violation, so a malformed message
// from one peer must not reach it.
import { InvariantViolation } from "./errors.js";
import { decodeMembership } from "./membership.js";
import type { Message, SnapshotChunk } from "./message.js";
import { MAX_LEADERSHIP_PRIORITY } from "./options.js";
import type { Entry, LogIndex, Membership, Term } from "./types.js";

/**
 * Maximum term or index. It leaves enough headroom that incrementing never exceeds the safe integer range in
 * practice.
 */
const MAX_COUNT = 2 ** 48;
const MAX_CHECKSUM = 2 ** 32 - 1;

/** Returns the reason why a message is malformed, or undefined if a correct server could have sent it. */
export function flawOf(message: Message): string | undefined {
  const { term, admittedAt = 0 } = message;
  if (!isCount(term)) return `term ${term}`;
  if (!isCount(admittedAt)) return `admitted at ${admittedAt}`;
  switch (message.kind) {
    case "vote-request":
      return flawOfPlace(message.lastLogIndex, message.lastLogTerm, term);
    case "catch-up-request":
      return flawOfPlace(message.prevLogIndex, message.prevLogTerm, term);
    case "append-request":
      if (!isCount(message.leaderCommit)) return `commit ${message.leaderCommit}`;
      return flawOfEntries(message, message.entries, term);
    case "catch-up-response": {
      const { result } = message;
      if (result.kind === "entries") return flawOfEntries(message, result.entries, term);
      return result.kind === "conflict"
        ? flawOfPlace(result.hintIndex, result.hintTerm, term)
        : undefined;
    }
    case "append-response": {
      const { result } = message;
      if (result.success) return isCount(result.matchIndex) ? undefined : "match index";
      if (!isCount(result.rejectedIndex)) return `rejected index ${result.rejectedIndex}`;
      return flawOfPlace(result.hintIndex, result.hintTerm, term);
    }
    case "heartbeat":
      return isCount(message.commit) && isCount(message.readRound) ? undefined : "commit or round";
    case "heartbeat-response": {
      const { readRound, leadershipPriority } = message;
      return isCount(readRound) && leadershipPriority <= MAX_LEADERSHIP_PRIORITY
        ? undefined
        : `round ${readRound} or priority ${leadershipPriority}`;
    }
    case "snapshot-chunk":
      return flawOfChunk(message);
    case "snapshot-response": {
      const { index, result } = message;
      if (!isCount(index)) return `index ${index}`;
      if (result.kind === "progress") return isSize(result.nextOffset) ? undefined : "next offset";
      return result.kind === "installed" && !isCount(result.matchIndex) ? "match index" : undefined;
    }
    case "read-index-response":
      return isCount(message.readIndex ?? 0) ? undefined : `read index ${message.readIndex}`;
    case "vote-response":
    case "timeout-now":
    case "read-index-request":
      return undefined;
  }
}

/** Validates a log position: an entry, or index 0 with term 0. */
function flawOfPlace(index: LogIndex, entryTerm: Term, term: Term): string | undefined {
  const isPlace = isCount(index) && entryTerm >= 0 && entryTerm <= term;
  return isPlace && (index === 0) === (entryTerm === 0)
    ? undefined
    : `entry ${index} of term ${entryTerm}, said in term ${term}`;
}

function flawOfEntries(
  { prevLogIndex, prevLogTerm }: { readonly prevLogIndex: LogIndex; readonly prevLogTerm: Term },
  entries: readonly Entry[],
  term: Term,
): string | undefined {
  if (!isCount(prevLogIndex + entries.length)) return `${entries.length} after ${prevLogIndex}`;
  let before = prevLogTerm;
  for (const entry of entries) {
    if (entry.term < Math.max(before, 1) || entry.term > term) {
      return `an entry of term ${entry.term} after one of ${before}, in term ${term}`;
    }
    before = entry.term;
    const flaw = flawOfData(entry);
    if (flaw !== undefined) return flaw;
  }
  return flawOfPlace(prevLogIndex, prevLogTerm, term);
}

function flawOfData({ kind, data }: Entry): string | undefined {
  switch (kind) {
    case "command":
      return undefined;
    case "noop":
      return data.length === 0 ? undefined : "a noop with data";
    case "membership":
      try {
        return flawOfMembership(decodeMembership(data));
      } catch (error) {
        if (error instanceof InvariantViolation) return error.message;
        throw error;
      }
  }
}

function flawOfMembership(membership: Membership): string | undefined {
  const { voters, outgoing, learners } = membership;
  if (voters.length === 0) return "a configuration without voters";
  const lists = [voters, outgoing, learners].map((list) => list.map(({ id }) => id));
  return lists.every((ids) => new Set(ids).size === ids.length && !ids.some((id) => id === ""))
    ? undefined
    : "a configuration that names a member twice, or none";
}

function flawOfChunk({ meta, offset, data, done, term }: SnapshotChunk): string | undefined {
  const { index, sizeBytes, checksum, membership } = meta;
  if (index === 0 || meta.term === 0) return "a snapshot of nothing";
  const end = offset + data.byteLength;
  if (!isSize(offset) || !isSize(sizeBytes) || end > sizeBytes || done !== (end === sizeBytes)) {
    return `bytes ${offset} to ${end} of ${sizeBytes}, ${done ? "the last" : "not the last"}`;
  }
  if (!(checksum >= 0 && checksum <= MAX_CHECKSUM)) return `checksum ${checksum}`;
  return flawOfPlace(index, meta.term, term) ?? flawOfMembership(membership);
}

/** Whether `value` is a valid term or index. */
export function isCount(value: number): boolean {
  return Number.isInteger(value) && value >= 0 && value <= MAX_COUNT;
}

function isSize(value: number): boolean {
  return Number.isSafeInteger(value) && value >= 0;
}
