// A weighted FIFO semaphore. The one in async-mutex takes time proportional to its size on release: 0.2 s for
// 64 Mi units.

interface Waiting {
  readonly weight: number;
  readonly admit: () => void;
}

export class WeightedSemaphore {
  #free: number;
  readonly #waiting = new Set<Waiting>();

  /** @param size maximum total weight held at a time */
  constructor(size: number) {
    this.#free = size;
  }

  /** Acquires the weight if it is available and nobody is waiting. */
  tryAcquire(weight: number): boolean {
    if (this.#waiting.size > 0 || weight > this.#free) return false;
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
      const waiting = {
        weight,
        admit: () => {
          clearTimeout(timer);
          resolve(true);
        },
      };
      const timer = setTimeout(() => {
        this.#waiting.delete(waiting);
        resolve(false);
        // Later waiters may have a smaller weight.
        this.#admit();
      }, waitMs);
      this.#waiting.add(waiting);
    });
  }

  release(weight: number): void {
    this.#free += weight;
    this.#admit();
  }

  #admit(): void {
    for (const waiting of this.#waiting) {
      if (waiting.weight > this.#free) return;
      this.#waiting.delete(waiting);
      this.#free -= waiting.weight;
      waiting.admit();
    }
  }
}
