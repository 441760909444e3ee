// The in-memory tail of the log. It holds entries that are not yet on disk, and persisted ones that will be
// needed soon. The cost of an append does not depend on the tail's length.
import { invariant } from "./errors.js";
import { logIndex, term } from "./types.js";
import type { Entry, LogIndex, Term } from "./types.js";

/** Approximate size of an entry excluding its data, on the wire and in memory. */
const ENTRY_OVERHEAD_BYTES = 32;
/** Minimum number of dropped slots before the array is compacted. */
const MIN_SLOTS_TO_COMPACT = 1024;
/** Fills a dropped slot so that its entry can be garbage collected before the array is compacted. */
const DROPPED: Entry = { index: logIndex(0), term: term(0), kind: "noop", data: new Uint8Array() };

/** The size of an entry, as counted against every byte limit. */
export function entryBytes(entry: Entry): number {
  return entry.data.byteLength + ENTRY_OVERHEAD_BYTES;
}

/** Returns the longest prefix of `entries` that fits in `maxBytes`, but at least one entry. */
export function limitBytes(entries: readonly Entry[], maxBytes: number): readonly Entry[] {
  let bytes = 0;
  for (const [position, entry] of entries.entries()) {
    bytes += entryBytes(entry);
    if (bytes > maxBytes && position > 0) return entries.slice(0, position);
  }
  return entries;
}

export class LogTail {
  /** The slot of the entry at `firstIndex` is `#head`. Earlier slots have been dropped. */
  #slots: Entry[] = [];
  #head = 0;
  #firstIndex: LogIndex;
  #bytes = 0;

  constructor(firstIndex: LogIndex) {
    this.#firstIndex = firstIndex;
  }

  /** Index of the oldest entry, or of the next entry if the tail is empty. */
  get firstIndex(): LogIndex {
    return this.#firstIndex;
  }

  /** firstIndex - 1 if the tail is empty. */
  get lastIndex(): LogIndex {
    return logIndex(this.#firstIndex + this.#slots.length - this.#head - 1);
  }

  get bytes(): number {
    return this.#bytes;
  }

  at(index: LogIndex): Entry | undefined {
    return index < this.#firstIndex ? undefined : this.#slots[this.#slot(index)];
  }

  term(index: LogIndex): Term | undefined {
    return this.at(index)?.term;
  }

  /** Returns the entries in [from, to). */
  slice(from: LogIndex, to: LogIndex): Entry[] {
    invariant(from >= this.#firstIndex, "the requested entries precede the tail");
    return this.#slots.slice(this.#slot(from), this.#slot(to));
  }

  /** Like `slice`, but limited to `maxBytes`. The first entry is always included. */
  sliceLimited(from: LogIndex, to: LogIndex, maxBytes: number): Entry[] {
    invariant(from >= this.#firstIndex, "the requested entries precede the tail");
    const limited: Entry[] = [];
    let bytes = 0;
    for (let slot = this.#slot(from); slot < this.#slot(to); slot += 1) {
      const entry = this.#slots[slot];
      if (entry === undefined) break;
      bytes += entryBytes(entry);
      if (bytes > maxBytes && limited.length > 0) break;
      limited.push(entry);
    }
    return limited;
  }

  push(entry: Entry): void {
    invariant(entry.index === this.lastIndex + 1, "the entry would leave a gap in the tail");
    this.#slots.push(entry);
    this.#bytes += entryBytes(entry);
  }

  /** Drops the entries from `index` onward. The caller handles entries that precede the tail. */
  truncateFrom(index: LogIndex): void {
    if (index <= this.#firstIndex) {
      this.reset(index);
      return;
    }
    for (const entry of this.#slots.splice(this.#slot(index))) this.#bytes -= entryBytes(entry);
  }

  /** Drops the oldest entry. */
  dropFirst(): void {
    const entry = this.#slots[this.#head];
    invariant(entry !== undefined, "nothing to drop from the tail");
    this.#bytes -= entryBytes(entry);
    this.#slots[this.#head] = DROPPED;
    this.#head += 1;
    this.#firstIndex = logIndex(this.#firstIndex + 1);
    if (this.#head >= MIN_SLOTS_TO_COMPACT && this.#head * 2 >= this.#slots.length) {
      this.#slots = this.#slots.slice(this.#head);
      this.#head = 0;
    }
  }

  /** Empties the tail. The next entry gets `nextIndex`. */
  reset(nextIndex: LogIndex): void {
    this.#slots = [];
    this.#head = 0;
    this.#bytes = 0;
    this.#firstIndex = nextIndex;
  }

  #slot(index: LogIndex): number {
    return index - this.#firstIndex + this.#head;
  }
}
