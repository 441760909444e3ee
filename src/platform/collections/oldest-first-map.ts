// A map that evicts its oldest entries efficiently. Taking a Map's first key for each removal would be slow,
// because every new iterator skips the slots of all removed entries.

export class OldestFirstMap<Key, Value> extends Map<Key, Value> {
  /** Positioned before the oldest entry. It never reads past the newest. */
  readonly #oldest = this.entries();

  /** Unlike `set`, this makes the entry the newest even if the key exists. */
  renew(key: Key, value: Value): void {
    this.delete(key);
    this.set(key, value);
  }

  /** Removes the oldest entry and returns its value. Undefined if the map is empty. */
  takeOldest(): Value | undefined {
    if (this.size === 0) return undefined;
    const next = this.#oldest.next();
    if (next.done === true) throw new Error("the iterator of a non-empty map is exhausted");
    const [key, value] = next.value;
    this.delete(key);
    return value;
  }
}
