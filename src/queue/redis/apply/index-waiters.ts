// The calls that wait for Redis to apply the log up to an index.

interface Waiter {
  readonly index: number;
  readonly settle: (isReached: boolean) => void;
}

export class IndexWaiters {
  readonly #waiters = new Set<Waiter>();
  /** The lowest index that any waiter needs, so that most updates can skip the scan. */
  #lowestAwaited = Infinity;
  #appliedIndex = 0;
  #isClosed = false;

  /** It decreases if Redis loses writes. */
  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  get size(): number {
    return this.#waiters.size;
  }

  /** Resolves with true once Redis has applied `index`, or with false after a timeout, an abort or `close`. */
  waitFor(index: number, timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    if (this.#appliedIndex >= index) return Promise.resolve(true);
    if (this.#isClosed || signal?.aborted === true) return Promise.resolve(false);
    return new Promise((resolve) => {
      const settle = (isReached: boolean): void => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", abandon);
        this.#waiters.delete(waiter);
        resolve(isReached);
      };
      const abandon = (): void => settle(false);
      const timer = setTimeout(abandon, timeoutMs);
      signal?.addEventListener("abort", abandon);
      const waiter = { index, settle };
      this.#waiters.add(waiter);
      this.#lowestAwaited = Math.min(this.#lowestAwaited, index);
    });
  }

  update(appliedIndex: number): void {
    this.#appliedIndex = appliedIndex;
    if (appliedIndex < this.#lowestAwaited) return;
    this.#lowestAwaited = Infinity;
    for (const { index, settle } of this.#waiters) {
      if (index <= appliedIndex) settle(true);
      else this.#lowestAwaited = Math.min(this.#lowestAwaited, index);
    }
  }

  close(): void {
    this.#isClosed = true;
    for (const { settle } of this.#waiters) settle(false);
  }
}
