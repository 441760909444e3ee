// A map that evicts its oldest entries efficiently. Taking a Map's first key for each removal would be slow,
// because every new iterator skips the slots of all removed entries.

export class OldestFirstMap<Key, Value> {
  readonly #entries = new Map<Key, Value>();
  /** Positioned before the oldest entry. It never reads past the newest. */
  readonly #oldest = this.#entries.entries();

  get size(): number {
    return this.#entries.size;
  }

  get(key: Key): Value | undefined {
    return this.#entries.get(key);
  }

  has(key: Key): boolean {
    return this.#entries.has(key);
  }

  /** An existing key keeps its age. */
  set(key: Key, value: Value): void {
    this.#entries.set(key, value);
  }

  /** Sets the entry and makes it the newest, even if the key exists. */
  renew(key: Key, value: Value): void {
    this.#entries.delete(key);
    this.#entries.set(key, value);
  }

  /** Removes the oldest entry and returns its value. Undefined if the map is empty. */
  takeOldest(): Value | undefined {
    if (this.#entries.size === 0) return undefined;
    const next = this.#oldest.next();
    if (next.done === true) throw new Error("the iterator of a non-empty map is exhausted");
    const [key, value] = next.value;
    this.#entries.delete(key);
    return value;
  }

  clear(): void {
    this.#entries.clear();
  }
}
