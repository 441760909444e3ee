// A table changes only when the log is applied. To keep it within a maximum, the leader must also count the entries
// that its changes in flight may add.

export class AdditionsInFlight {
  /** The number of changes for each name. */
  readonly #changes = new Map<string, number>();

  get size(): number {
    return this.#changes.size;
  }

  /** Counts `names` until `change` has settled. */
  async during<T>(names: readonly string[], change: () => Promise<T>): Promise<T> {
    for (const name of names) this.#changes.set(name, (this.#changes.get(name) ?? 0) + 1);
    try {
      return await change();
    } finally {
      for (const name of names) {
        const left = (this.#changes.get(name) ?? 0) - 1;
        if (left > 0) this.#changes.set(name, left);
        else this.#changes.delete(name);
      }
    }
  }

  /** Whether adding `names` could take a table over `maximum`. Names that it has, or will have, always fit. */
  exceeds(
    table: { readonly size: number; has(name: string): boolean },
    names: readonly string[],
    maximum: number,
  ): boolean {
    const added = names.filter((name) => !table.has(name) && !this.#changes.has(name)).length;
    if (added === 0 || table.size + this.#changes.size + added <= maximum) return false;
    const inFlight = [...this.#changes.keys()].filter((name) => !table.has(name)).length;
    return table.size + inFlight + added > maximum;
  }
}
