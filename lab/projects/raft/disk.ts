// A validated copy of the state that a Raft node saved.
import type { Entry, PersistentState } from "../../interfaces/raft.js";
import { expectValue, isCount, isObject } from "../../simulator/describe.js";

export const describeEntry = ({ term, command }: Entry): string => `${command ?? "no-op"}@${term}`;

export const isSameEntry = (entry: Entry, other: Entry | undefined): boolean =>
  entry.term === other?.term && entry.command === other.command;

export function copyEntry(name: string, entry: Entry): Entry {
  const command: unknown = isObject(entry) ? entry.command : undefined;
  const isValid =
    (typeof command === "string" || command === null) && isCount(entry.term) && entry.term > 0;
  expectValue(isValid, name, entry, "{ term, command }, with a term of at least 1");
  return { ...entry };
}

export class Disk {
  readonly state: PersistentState;
  readonly snapshotIndex: number;
  readonly lastIndex: number;
  readonly lastTerm: number;

  constructor(state: PersistentState) {
    expectValue(isObject(state), "the saved state", state, "{ currentTerm, votedFor, log }");
    const { currentTerm, votedFor, log } = state;
    const vote: unknown = votedFor;
    expectValue(isCount(currentTerm), "the saved currentTerm", currentTerm, "a whole number");
    expectValue(
      vote === null || typeof vote === "string",
      "the saved votedFor",
      vote,
      "a node ID or null",
    );
    expectValue(Array.isArray(log), "the saved log", log, "an array");
    const snapshot = state.snapshot && { ...state.snapshot };
    this.state = {
      ...state,
      snapshot,
      log: Array.from(log, (entry) => copyEntry("a saved entry", entry)),
    };
    this.snapshotIndex = snapshot?.index ?? 0;
    this.lastIndex = this.snapshotIndex + log.length;
    this.lastTerm = (log.at(-1) ?? snapshot)?.term ?? 0;
  }

  entryAt(index: number): Entry | undefined {
    return this.state.log[index - this.snapshotIndex - 1];
  }

  /** A snapshot holds the committed entries that it covers. */
  has(index: number, entry: Entry): boolean {
    return index <= this.snapshotIndex || isSameEntry(entry, this.entryAt(index));
  }

  /** The comparison of §5.4.1. */
  isAsUpToDateAs(other: Disk): boolean {
    return this.lastTerm === other.lastTerm
      ? this.lastIndex >= other.lastIndex
      : this.lastTerm > other.lastTerm;
  }

  /** The index of the first entry that `before` lacks, or the index after the log. */
  firstNewIndex(before: Disk): number {
    const first = this.snapshotIndex + 1;
    const offset = this.state.log.findIndex(
      (entry, at) => !isSameEntry(entry, before.entryAt(first + at)),
    );
    return offset < 0 ? this.lastIndex + 1 : first + offset;
  }

  /** Describes a save. Undefined if it changed nothing. */
  changeSince(before: Disk): { text: string; isNotable: boolean } | undefined {
    const { currentTerm, votedFor } = this.state;
    const parts: string[] = [];
    if (currentTerm !== before.state.currentTerm || votedFor !== before.state.votedFor) {
      parts.push(
        `saves term ${currentTerm} and ${votedFor === null ? "no vote" : `its vote for ${votedFor}`}`,
      );
    }
    const hasNewSnapshot = this.snapshotIndex !== before.snapshotIndex;
    if (hasNewSnapshot) parts.push(`saves snapshot ${this.snapshotIndex}`);
    const index = this.firstNewIndex(before);
    const [deleted, appended] = [before.#describeFrom(index), this.#describeFrom(index)];
    if (deleted !== undefined) parts.push(`deletes ${deleted}`);
    if (appended !== undefined) parts.push(`saves ${appended}`);
    if (parts.length === 0) return undefined;
    return {
      text: parts.join(", "),
      isNotable: hasNewSnapshot || (deleted ?? appended) !== undefined,
    };
  }

  #describeFrom(index: number): string | undefined {
    const entry = this.entryAt(index);
    if (entry === undefined) return undefined;
    const rest = index < this.lastIndex ? ` and ${this.lastIndex - index} more` : "";
    return `${describeEntry(entry)} at index ${index}${rest}`;
  }
}
