// Maps log indexes to positions on disk. It uses typed arrays, so a million entries take tens of megabytes and
// create no garbage.

export interface EntryLocation {
  readonly term: number;
  /** Sequence number of the segment. */
  readonly segment: number;
  readonly offset: number;
  /** Length of the whole record. */
  readonly lengthBytes: number;
}

const INITIAL_CAPACITY = 1024;

/** Holds the entries from firstIndex to lastIndex, without gaps. */
export class EntryIndex {
  #terms = new Float64Array(INITIAL_CAPACITY);
  #segments = new Float64Array(INITIAL_CAPACITY);
  #offsets = new Uint32Array(INITIAL_CAPACITY);
  #lengths = new Uint32Array(INITIAL_CAPACITY);
  /** Slot of the entry at `firstIndex`. */
  #head = 0;
  #count = 0;
  #firstIndex = 1;
  #termBefore = 0;

  get firstIndex(): number {
    return this.#firstIndex;
  }

  /** firstIndex - 1 if the log is empty. */
  get lastIndex(): number {
    return this.#firstIndex + this.#count - 1;
  }

  /** Defined for indexes from firstIndex - 1 to lastIndex. */
  term(index: number): number | undefined {
    if (index === this.#firstIndex - 1) return this.#termBefore;
    return this.#has(index) ? this.#terms[this.#slot(index)] : undefined;
  }

  at(index: number): EntryLocation | undefined {
    if (!this.#has(index)) return undefined;
    const slot = this.#slot(index);
    return {
      term: this.#terms[slot] ?? 0,
      segment: this.#segments[slot] ?? 0,
      offset: this.#offsets[slot] ?? 0,
      lengthBytes: this.#lengths[slot] ?? 0,
    };
  }

  /** Size on disk of the entries in [from, to) that the log holds. */
  sizeBytes(from: number, to: number): number {
    const [first, end] = [Math.max(from, this.#firstIndex), Math.min(to, this.lastIndex + 1)];
    let bytes = 0;
    for (let index = first; index < end; index += 1) bytes += this.#lengths[this.#slot(index)] ?? 0;
    return bytes;
  }

  /** Puts an entry at `index`, dropping any existing entries from there onward. */
  put(index: number, term: number, segment: number, offset: number, lengthBytes: number): void {
    if (index < this.#firstIndex || index > this.lastIndex + 1) {
      const range = `${this.#firstIndex}..${this.lastIndex}`;
      throw new RangeError(`entry ${index} does not continue ${range}`);
    }
    this.#count = index - this.#firstIndex;
    if (this.#head + this.#count === this.#terms.length) this.#grow();
    const slot = this.#head + this.#count;
    this.#terms[slot] = term;
    this.#segments[slot] = segment;
    this.#offsets[slot] = offset;
    this.#lengths[slot] = lengthBytes;
    this.#count += 1;
  }

  /** Drops the entries before `index`, which is at most lastIndex + 1. */
  dropBefore(index: number): void {
    if (index <= this.#firstIndex) return;
    const termBefore = this.term(index - 1);
    if (termBefore === undefined) throw new RangeError(`the term of entry ${index - 1} is unknown`);
    this.#termBefore = termBefore;
    this.#head += index - this.#firstIndex;
    this.#count -= index - this.#firstIndex;
    this.#firstIndex = index;
  }

  /** Empties the index. The next entry gets `firstIndex`, and the one before it has term `termBefore`. */
  reset(firstIndex: number, termBefore: number): void {
    this.#head = 0;
    this.#count = 0;
    this.#firstIndex = firstIndex;
    this.#termBefore = termBefore;
  }

  #has(index: number): boolean {
    return index >= this.#firstIndex && index <= this.lastIndex;
  }

  #slot(index: number): number {
    return this.#head + index - this.#firstIndex;
  }

  /** Moves the entries to the front of new arrays with capacity for twice as many. */
  #grow(): void {
    const capacity = Math.max(INITIAL_CAPACITY, 2 * this.#count);
    const copy = <Column extends Float64Array | Uint32Array>(from: Column, to: Column): Column => {
      to.set(from.subarray(this.#head, this.#head + this.#count));
      return to;
    };
    this.#terms = copy(this.#terms, new Float64Array(capacity));
    this.#segments = copy(this.#segments, new Float64Array(capacity));
    this.#offsets = copy(this.#offsets, new Uint32Array(capacity));
    this.#lengths = copy(this.#lengths, new Uint32Array(capacity));
    this.#head = 0;
  }
}
