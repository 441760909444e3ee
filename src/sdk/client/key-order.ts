// Keeps the submissions of a concurrency key in call order while their data is validated, which is
// asynchronous and takes longer for some task types than for others.

export interface KeyTicket {
  /** Resolves once every earlier submission of the key has been released. */
  readonly ready: Promise<void> | undefined;
  /** Call this when the submission is queued for sending or has failed. Repeated calls do nothing. */
  readonly release: () => void;
}

export class KeyOrder {
  readonly #lastByKey = new Map<string, Promise<void>>();

  reserve(key: string): KeyTicket {
    const ready = this.#lastByKey.get(key);
    const { promise: released, resolve: release } = Promise.withResolvers<void>();
    const last: Promise<void> = Promise.all([ready, released]).then(() => {
      if (this.#lastByKey.get(key) === last) this.#lastByKey.delete(key);
    });
    this.#lastByKey.set(key, last);
    return { ready, release };
  }
}
