// A map for high churn: thousands of entries per second, but few at a time.

/** Minimum number of removals between moves to a new Map. */
const MIN_REMOVALS = 128;

/**
 * V8 gives a Map a new table whenever the old one fills with removed entries, and the old table points to the
 * new one. Once a table is promoted to the old generation, it keeps all its successors alive until the next
 * full GC. Each young object is then copied twice instead of being freed. This class breaks the chain by
 * regularly moving the entries to a new Map.
 */
export class HighChurnMap<Key, Value> {
  #entries = new Map<Key, Value>();
  /** Removals since the last move. */
  #removals = 0;

  get size(): number {
    return this.#entries.size;
  }

  get(key: Key): Value | undefined {
    return this.#entries.get(key);
  }

  has(key: Key): boolean {
    return this.#entries.has(key);
  }

  set(key: Key, value: Value): void {
    this.#entries.set(key, value);
  }

  /** Returns whether the key existed. */
  delete(key: Key): boolean {
    if (!this.#entries.delete(key)) return false;
    this.#removals += 1;
    if (this.#removals >= MIN_REMOVALS && this.#removals > this.#entries.size) {
      this.#removals = 0;
      // Deferred, because a caller may be iterating.
      queueMicrotask(() => {
        this.#entries = new Map(this.#entries);
      });
    }
    return true;
  }

  clear(): void {
    this.#entries.clear();
  }

  /** In insertion order. Iterate synchronously, because the entries may move during an `await`. */
  values(): IterableIterator<Value> {
    return this.#entries.values();
  }

  [Symbol.iterator](): IterableIterator<[Key, Value]> {
    return this.#entries[Symbol.iterator]();
  }
}
