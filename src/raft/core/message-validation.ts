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
const MAX_COUNTER = 2 ** 48;
const MAX_CHECKSUM = 2 ** 32 - 1;

/** Returns the reason why a message is malformed, or undefined if a correct server could have sent it. */
export function validateMessage(message: Message): string | undefined {
  const { term, admittedAt = 0 } = message;
  if (!isValidCounter(term)) return `invalid term ${term}`;
  if (!isValidCounter(admittedAt)) return `invalid admission index ${admittedAt}`;
  switch (message.kind) {
    case "vote-request":
      return validatePosition(message.lastLogIndex, message.lastLogTerm, term);
    case "catch-up-request":
      return validatePosition(message.prevLogIndex, message.prevLogTerm, term);
    case "append-request":
      if (!isValidCounter(message.leaderCommit))
        return `invalid commit index ${message.leaderCommit}`;
      return validateEntries(message, message.entries, term);
    case "catch-up-response": {
      const { result } = message;
      if (result.kind === "entries") return validateEntries(message, result.entries, term);
      return result.kind === "conflict"
        ? validatePosition(result.hintIndex, result.hintTerm, term)
        : undefined;
    }
    case "append-response": {
      const { result } = message;
      if (result.success)
        return isValidCounter(result.matchIndex) ? undefined : "invalid match index";
      if (!isValidCounter(result.rejectedIndex))
        return `invalid rejected index ${result.rejectedIndex}`;
      return validatePosition(result.hintIndex, result.hintTerm, term);
    }
    case "heartbeat":
      return isValidCounter(message.commit) && isValidCounter(message.readRound)
        ? undefined
        : "invalid commit index or read round";
    case "heartbeat-response": {
      const { readRound, leadershipPriority } = message;
      return isValidCounter(readRound) && leadershipPriority <= MAX_LEADERSHIP_PRIORITY
        ? undefined
        : `invalid read round ${readRound} or priority ${leadershipPriority}`;
    }
    case "snapshot-chunk":
      return validateChunk(message);
    case "snapshot-response": {
      const { index, result } = message;
      if (!isValidCounter(index)) return `invalid snapshot index ${index}`;
      if (result.kind === "progress")
        return isValidSize(result.nextOffset) ? undefined : "invalid next offset";
      return result.kind === "installed" && !isValidCounter(result.matchIndex)
        ? "invalid match index"
        : undefined;
    }
    case "read-index-response":
      return isValidCounter(message.readIndex ?? 0)
        ? undefined
        : `invalid read index ${message.readIndex}`;
    case "vote-response":
    case "timeout-now":
    case "read-index-request":
      return undefined;
  }
}

/** Validates a log position: an entry, or index 0 with term 0. */
function validatePosition(index: LogIndex, entryTerm: Term, term: Term): string | undefined {
  const isInRange = isValidCounter(index) && entryTerm >= 0 && entryTerm <= term;
  return isInRange && (index === 0) === (entryTerm === 0)
    ? undefined
    : `invalid log position (index ${index}, term ${entryTerm}) in a message of term ${term}`;
}

function validateEntries(
  { prevLogIndex, prevLogTerm }: { readonly prevLogIndex: LogIndex; readonly prevLogTerm: Term },
  entries: readonly Entry[],
  term: Term,
): string | undefined {
  if (!isValidCounter(prevLogIndex + entries.length))
    return `${entries.length} entries after index ${prevLogIndex} are out of range`;
  let previousTerm = prevLogTerm;
  for (const entry of entries) {
    if (entry.term < Math.max(previousTerm, 1) || entry.term > term) {
      return `invalid entry term ${entry.term} after term ${previousTerm} in a message of term ${term}`;
    }
    previousTerm = entry.term;
    const problem = validateEntryData(entry);
    if (problem !== undefined) return problem;
  }
  return validatePosition(prevLogIndex, prevLogTerm, term);
}

function validateEntryData({ kind, data }: Entry): string | undefined {
  switch (kind) {
    case "command":
      return undefined;
    case "noop":
      return data.length === 0 ? undefined : "a no-op entry with data";
    case "membership":
      try {
        return validateMembership(decodeMembership(data));
      } catch (error) {
        if (error instanceof InvariantViolation) return error.message;
        throw error;
      }
  }
}

function validateMembership(membership: Membership): string | undefined {
  const { voters, outgoing, learners } = membership;
  if (voters.length === 0) return "a configuration without voters";
  const lists = [voters, outgoing, learners].map((list) => list.map(({ id }) => id));
  return lists.every((ids) => new Set(ids).size === ids.length && !ids.some((id) => id === ""))
    ? undefined
    : "a configuration with a duplicate or empty member ID";
}

function validateChunk({ meta, offset, data, done, term }: SnapshotChunk): string | undefined {
  const { index, sizeBytes, checksum, membership } = meta;
  if (index === 0 || meta.term === 0) return "a snapshot with index or term 0";
  const end = offset + data.byteLength;
  if (
    !isValidSize(offset) ||
    !isValidSize(sizeBytes) ||
    end > sizeBytes ||
    done !== (end === sizeBytes)
  ) {
    return `invalid snapshot chunk: bytes ${offset} to ${end} of ${sizeBytes}, done=${done}`;
  }
  if (!(checksum >= 0 && checksum <= MAX_CHECKSUM)) return `invalid checksum ${checksum}`;
  return validatePosition(index, meta.term, term) ?? validateMembership(membership);
}

/** Whether `value` is a valid term or index. */
export function isValidCounter(value: number): boolean {
  return Number.isInteger(value) && value >= 0 && value <= MAX_COUNTER;
}

function isValidSize(value: number): boolean {
  return Number.isSafeInteger(value) && value >= 0;
}
