// A committed log entry as the queue reads it: what every room that follows the log is handed.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { Entry } from "../../raft/index.js";
import { decodeBatch } from "./entry-codec.js";

/** One committed log entry, as far as the queue is concerned. */
export interface CommittedEntry {
  /** Its place in the log: the fence of what it assigns. */
  readonly index: number;
  /** The term of the leader that wrote it. */
  readonly term: number;
  /**
   * Its commands and the time at which it was proposed; undefined for entries without commands:
   * noops and memberships.
   */
  readonly batch: CommandBatch | undefined;
}

/** An entry of the log as the appliers of Redis take it. */
export function committedEntry(entry: Entry): CommittedEntry {
  return {
    index: entry.index,
    term: entry.term,
    batch: entry.kind === "command" ? decodeBatch(entry.data) : undefined,
  };
}

// The place of a task in the order of submission: one number made of log index and position.

/** Most tasks that one log entry may submit. */
export const MAX_TASKS_PER_ENTRY = 16_384;

/** Above this index a sequence would not fit into the 53 bits that Redis scores keep exactly. */
export const MAX_INDEX = 2 ** 39 - 1;

/**
 * Sequence of the task at `position` (from 0) among all tasks that the entry at `index` submits,
 * duplicates counted. Smaller is older.
 * @throws RangeError past the bounds of either.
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
