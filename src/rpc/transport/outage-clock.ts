// Postpones timeouts while the mesh waits for Redis. Nodes announce what is left of `redis.failoverWaitMs`, and a
// timeout that would expire meanwhile starts again when the outage ends.
import type { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";

/** An outage can end before its announced time, so a postponed timeout is checked this often. */
const RECHECK_MS = 1_000;
/** Maximum calls whose wait for a slot is postponed. Further ones time out as usual. */
const MAX_POSTPONED_CALLS = 50_000;

export class OutageClock {
  /** For timeouts that the application has set. It ignores announcements. */
  static readonly FIXED = new OutageClock();

  #endMs = -Infinity;
  #postponedCalls = 0;
  /** When a call that had waited since the outage last got a slot. */
  #drainedAtMs = -Infinity;

  /** @param timeoutMs the application's setting, if any */
  static for(timeoutMs: number | undefined): OutageClock {
    return timeoutMs === undefined ? new OutageClock() : OutageClock.FIXED;
  }

  /** When the latest outage ended, or when the mesh will stop waiting, by `performance.now`. */
  get endMs(): number {
    return this.#endMs;
  }

  get isWaiting(): boolean {
    return this.#endMs > performance.now();
  }

  /** @param waitMs how much longer a node waits for Redis; 0 if it is not waiting */
  announce(waitMs: number): void {
    if (this === OutageClock.FIXED) return;
    const nowMs = performance.now();
    this.#endMs = waitMs > 0 ? nowMs + waitMs : Math.min(this.#endMs, nowMs);
  }

  /** What is left of a timeout that began at `sinceMs`, by `performance.now`. */
  leftMs(sinceMs: number, timeoutMs: number): number {
    return Math.max(sinceMs, this.#endMs) + timeoutMs - performance.now();
  }

  /** Returns a function that stops the timer. */
  startTimer(timeoutMs: number, fire: () => void): () => void {
    const check = (): void => {
      const leftMs = this.leftMs(-Infinity, timeoutMs);
      if (leftMs > 0) timer = setTimeout(check, Math.min(leftMs, RECHECK_MS));
      else fire();
    };
    let timer = setTimeout(check, timeoutMs);
    return () => clearTimeout(timer);
  }

  /**
   * Resolves to true once a slot is acquired, or to false after the timeout. The outage's backlog postpones it too.
   * @param progressAtMs the timeout also starts again at this time, by `performance.now`
   */
  async acquire(
    slots: WeightedSemaphore,
    timeoutMs: number,
    progressAtMs = (): number => -Infinity,
  ): Promise<boolean> {
    if (slots.tryAcquire(1)) return true;
    const startedAtMs = performance.now();
    let isPostponed = false as boolean;
    const isAcquired = await slots.acquire(1, timeoutMs, () => {
      if (!isPostponed) {
        if (this.#postponedCalls >= MAX_POSTPONED_CALLS) return 0;
        this.#postponedCalls += 1;
        isPostponed = true;
      }
      const sinceMs = Math.max(this.#drainedAtMs, progressAtMs());
      return Math.min(timeoutMs, this.leftMs(sinceMs, timeoutMs));
    });
    if (!isPostponed) return isAcquired;
    this.#postponedCalls -= 1;
    if (isAcquired && startedAtMs < this.#endMs) this.#drainedAtMs = performance.now();
    return isAcquired;
  }
}
