// The decoded form of a committed log entry, passed to every module that follows the log.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { Entry } from "../../raft/index.js";
import { decodeBatch } from "./entry-codec.js";

export interface CommittedEntry {
  /** The log index, which is also the fence of its assignments. */
  readonly index: number;
  /** The term of the leader that wrote it. */
  readonly term: number;
  /** The commands and their proposal time. Undefined for no-op and membership entries. */
  readonly batch: CommandBatch | undefined;
}

/** Decodes a log entry for the Redis appliers. */
export function committedEntry(entry: Entry): CommittedEntry {
  return {
    index: entry.index,
    term: entry.term,
    batch: entry.kind === "command" ? decodeBatch(entry.data) : undefined,
  };
}

// A sequence is a task's position in submission order. It combines the log index and the position in the entry.

/** Maximum number of tasks that one log entry may submit. */
export const MAX_TASKS_PER_ENTRY = 16_384;

/** Above this index a sequence would not fit into the 53 bits that Redis scores keep exactly. */
export const MAX_INDEX = 2 ** 39 - 1;

/**
 * The sequence of the task at `position` (from 0) among all tasks that the entry at `index` submits, including
 * duplicates. Smaller is older.
 * @throws RangeError if either is out of range
 */
export function taskSequence(index: number, position: number): number {
  if (!Number.isInteger(index) || index < 0 || index > MAX_INDEX) {
    throw new RangeError(`log index ${index} is out of range`);
  }
  if (!Number.isInteger(position) || position < 0 || position >= MAX_TASKS_PER_ENTRY) {
    throw new RangeError(`position ${position} is out of range`);
  }
  return index * MAX_TASKS_PER_ENTRY + position;
}

/** Index of the entry that submitted the task with this sequence. */
export function submissionIndex(sequence: number): number {
  return Math.floor(sequence / MAX_TASKS_PER_ENTRY);
}
