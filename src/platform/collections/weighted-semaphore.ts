// A weighted FIFO semaphore. The one in async-mutex takes time proportional to its size on release: 0.2 s for
// 64 Mi units.

interface Waiter {
  readonly weight: number;
  readonly admit: () => void;
}

export class WeightedSemaphore {
  #free: number;
  readonly #waiter = new Set<Waiter>();

  /** @param size maximum total weight held at a time */
  constructor(size: number) {
    this.#free = size;
  }

  /** Acquires the weight if it is available and nobody is waiting. */
  tryAcquire(weight: number): boolean {
    if (this.#waiter.size > 0 || weight > this.#free) return false;
    this.#free -= weight;
    return true;
  }

  /**
   * Resolves to true once the weight is acquired, or to false after `waitMs`.
   * @param weight at most the size
   */
  acquire(weight: number, waitMs: number): Promise<boolean> {
    if (this.tryAcquire(weight)) return Promise.resolve(true);
    return new Promise((resolve) => {
      const waiter = {
        weight,
        admit: () => {
          clearTimeout(timer);
          resolve(true);
        },
      };
      const timer = setTimeout(() => {
        this.#waiter.delete(waiter);
        resolve(false);
        // Later waiters may have a smaller weight.
        this.#admit();
      }, waitMs);
      this.#waiter.add(waiter);
    });
  }

  release(weight: number): void {
    this.#free += weight;
    this.#admit();
  }

  #admit(): void {
    for (const waiter of this.#waiter) {
      if (waiter.weight > this.#free) return;
      this.#waiter.delete(waiter);
      this.#free -= waiter.weight;
      waiter.admit();
    }
  }
}
