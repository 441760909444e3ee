// How far the mesh had come when this node started. A node that starts during a rebuild has never seen Redis
// complete, so only this index shows that Redis holds a part of the queue.

export class StartIndex {
  readonly #readIndex: () => Promise<number>;
  #index: number;
  #confirming: Promise<void> | undefined;

  /**
   * @param storedCommitIndex the commit index on this node's disk, which may be old or missing
   * @param readIndex asks a quorum for the commit index
   */
  constructor(storedCommitIndex: number, readIndex: () => Promise<number>) {
    this.#index = storedCommitIndex;
    this.#readIndex = readIndex;
  }

  /** The stored index until `confirm` has succeeded. */
  get index(): number {
    return this.#index;
  }

  /** Asks a quorum, unless one has responded. Resolves even if none does. */
  confirm(): Promise<void> {
    return (this.#confirming ??= this.#readIndex().then(
      (index) => void (this.#index = index),
      () => (this.#confirming = undefined),
    ));
  }
}
