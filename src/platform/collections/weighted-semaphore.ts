// A weighted FIFO semaphore. The one in async-mutex takes time proportional to its size on release: 0.2 s for
// 64 Mi units.

interface Waiter {
  readonly weight: number;
  readonly admit: () => void;
}

export class WeightedSemaphore {
  #available: number;
  readonly #waiters = new Set<Waiter>();

  /** @param size maximum total weight held at a time */
  constructor(size: number) {
    this.#available = size;
  }

  /** Acquires the weight if it is available and nobody is waiting. */
  tryAcquire(weight: number): boolean {
    if (this.#waiters.size > 0 || weight > this.#available) return false;
    this.#available -= weight;
    return true;
  }

  /**
   * Resolves to true once the weight is acquired, or to false after `waitMs`.
   * @param weight at most the size
   * @param extensionMs called when the time is up. If it is positive, the caller keeps its place for that long.
   */
  acquire(weight: number, waitMs: number, extensionMs = (): number => 0): Promise<boolean> {
    if (this.tryAcquire(weight)) return Promise.resolve(true);
    return new Promise((resolve) => {
      const waiter = {
        weight,
        admit: () => {
          clearTimeout(timer);
          resolve(true);
        },
      };
      const expire = (): void => {
        const leftMs = extensionMs();
        if (leftMs > 0) {
          timer = setTimeout(expire, leftMs);
          return;
        }
        this.#waiters.delete(waiter);
        resolve(false);
        // Later waiters may have a smaller weight.
        this.#admitWaiters();
      };
      let timer = setTimeout(expire, waitMs);
      this.#waiters.add(waiter);
    });
  }

  release(weight: number): void {
    this.#available += weight;
    this.#admitWaiters();
  }

  #admitWaiters(): void {
    for (const waiter of this.#waiters) {
      if (waiter.weight > this.#available) return;
      this.#waiters.delete(waiter);
      this.#available -= waiter.weight;
      waiter.admit();
    }
  }
}
