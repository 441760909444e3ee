// Chooses the order in which a worker tries addresses. The addresses that nodes advertise may be firewalled, so
// each round has every address that has worked and only one that has not.

export class NodeRotation {
  /** Addresses that have worked, least recently tried first. */
  readonly #reached = new Set<string>();
  /** The rest of this round. */
  #round: string[] = [];
  /** Addresses that have been tried but have never worked. */
  readonly #tried = new Set<string>();
  readonly #offset: number;

  /** @param offset picks among the addresses while none has worked */
  constructor(offset: number) {
    this.#offset = offset;
  }

  /** Records a connection to `address`. If it later fails, it is tried last in the next round. */
  markReached(address: string): void {
    this.#reached.delete(address);
    this.#reached.add(address);
    this.#round = [];
  }

  /** Whether `address` has never worked, although another one has. */
  isUnconfirmed(address: string): boolean {
    return this.#reached.size > 0 && !this.#reached.has(address);
  }

  /** Undefined if no address is known. */
  next(known: readonly string[]): string | undefined {
    if (this.#round.length === 0) {
      for (const address of this.#reached)
        if (!known.includes(address)) this.#reached.delete(address);
      const others = known.filter((address) => !this.#reached.has(address));
      if (others.every((address) => this.#tried.has(address))) this.#tried.clear();
      const untried = others.filter((address) => !this.#tried.has(address));
      const other = untried[this.#reached.size === 0 ? this.#offset % untried.length : 0];
      this.#round = [...this.#reached];
      if (other !== undefined) this.#round.splice(-1, 0, other);
    }
    const address = this.#round.shift();
    if (address !== undefined && !this.#reached.has(address)) this.#tried.add(address);
    return address;
  }
}
