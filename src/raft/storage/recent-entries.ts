// A size-limited cache of the newest entries. The state machine and up-to-date followers are served from it
// instead of the disk.
import type { Entry } from "../core/index.js";

/** Approximate size of an entry excluding its data. */
const ENTRY_OVERHEAD_BYTES = 128;
/** Minimum number of dropped slots before the array is compacted. */
const MIN_SLOTS_TO_COMPACT = 1024;

/** Holds a contiguous suffix of the log, which may be empty. */
export class RecentEntries {
  readonly #maxBytes: number;
  #slots: (Entry | undefined)[] = [];
  #head = 0;
  #bytes = 0;

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  get(index: number): Entry | undefined {
    const first = this.#slots[this.#head];
    return first === undefined || index < first.index
      ? undefined
      : this.#slots[this.#head + index - first.index];
  }

  /** Appends an entry, replacing any entries from its index onward. */
  push(entry: Entry): void {
    while ((this.#slots.at(-1)?.index ?? 0) >= entry.index && this.#slots.length > this.#head) {
      this.#bytes -= costOf(this.#slots.pop());
    }
    const last = this.#slots.length > this.#head ? this.#slots.at(-1) : undefined;
    if (last !== undefined && last.index !== entry.index - 1) this.clear();
    this.#slots.push(entry);
    this.#bytes += costOf(entry);
    while (this.#bytes > this.#maxBytes) this.#dropFirst();
  }

  clear(): void {
    this.#slots = [];
    this.#head = 0;
    this.#bytes = 0;
  }

  #dropFirst(): void {
    this.#bytes -= costOf(this.#slots[this.#head]);
    this.#slots[this.#head] = undefined;
    this.#head += 1;
    if (this.#head === this.#slots.length) this.clear();
    else if (this.#head >= MIN_SLOTS_TO_COMPACT && this.#head * 2 >= this.#slots.length) {
      this.#slots = this.#slots.slice(this.#head);
      this.#head = 0;
    }
  }
}

function costOf(entry: Entry | undefined): number {
  return entry === undefined ? 0 : entry.data.byteLength + ENTRY_OVERHEAD_BYTES;
}
