// A map for what only passes through: entries by the thousand a second, few of them at a time.

/** Removals before the entries are looked at for moving, however few there are. */
const LEAST_REMOVALS = 128;

/**
 * As a Map, which V8 gives a new table whenever the old one is full of removed entries. The old one refers to the new
 * one, and once one of them has grown old it keeps alive all that came after it until V8 next looks through the whole
 * heap: each young object is then copied twice, not dropped. Here the entries move to a new Map before long.
 */
export class PassingMap<Key, Value> {
  #entries = new Map<Key, Value>();
  /** Since the entries last moved. */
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

  /** Whether it was there. */
  delete(key: Key): boolean {
    if (!this.#entries.delete(key)) return false;
    this.#removals += 1;
    if (this.#removals >= LEAST_REMOVALS && this.#removals > this.#entries.size) {
      this.#removals = 0;
      // Not now: somebody may be going through them.
      queueMicrotask(() => {
        this.#entries = new Map(this.#entries);
      });
    }
    return true;
  }

  clear(): void {
    this.#entries.clear();
  }

  /** In the order in which their keys came. To be gone through in one go: after an `await` they may have moved. */
  values(): IterableIterator<Value> {
    return this.#entries.values();
  }

  [Symbol.iterator](): IterableIterator<[Key, Value]> {
    return this.#entries[Symbol.iterator]();
  }
}
