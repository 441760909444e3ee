// Limits the memory that all event streams of a gateway hold for clients that have not read their events yet.

interface UnsentWrite {
  readonly release: () => void;
  readonly disconnect: () => void;
}

interface ClientWrites {
  bytes: number;
  /** Oldest first. */
  readonly writes: Set<UnsentWrite>;
}

export class StreamBudget {
  readonly #clients = new Map<string, ClientWrites>();
  #heldBytes = 0;

  /** @param stallMs a stream is disconnected if its client reads nothing for this long */
  constructor(
    readonly maxBytes: number,
    readonly stallMs: number,
  ) {}

  /**
   * Counts a write until the returned function is called. To make room, it disconnects the streams of the client that
   * holds the most, longest waiting first. A write that is larger than the budget is therefore sent alone.
   */
  hold(client: string, bytes: number, disconnect: () => void): () => void {
    while (this.#heldBytes > 0 && this.#heldBytes + bytes > this.maxBytes) this.#disconnectOne();
    const held = this.#clients.getOrInsertComputed(client, () => ({ bytes: 0, writes: new Set() }));
    const release = (): void => {
      if (!held.writes.delete(write)) return;
      held.bytes -= bytes;
      this.#heldBytes -= bytes;
      if (held.writes.size === 0) this.#clients.delete(client);
    };
    const write = { release, disconnect };
    held.writes.add(write);
    held.bytes += bytes;
    this.#heldBytes += bytes;
    return release;
  }

  #disconnectOne(): void {
    const heaviest = this.#clients.values().reduce((a, b) => (b.bytes > a.bytes ? b : a));
    const [oldest] = heaviest.writes;
    oldest?.release();
    oldest?.disconnect();
  }
}
