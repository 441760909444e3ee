// The worker's half of crash detection: it must abort before the leader can mistake it for dead.
import { COVER_MS, EXPOSURE_MS, RECONNECT_MS } from "./timing.js";

/**
 * A worker is *exposed* while a witness may report one of its streams as closed, and *covered* while
 * another would report it as present. All times are from one monotonic clock.
 */
export class Cover {
  /** When the cover of each slot ends or ended. */
  readonly #untilMs = new Map<number, number>();
  #exposedSinceMs = -Infinity;
  #exposedUntilMs = -Infinity;

  /** A witness vouched in response to the ping that was sent at `sentAtMs`. */
  vouched(slot: number, sentAtMs: number): void {
    this.#untilMs.set(slot, sentAtMs + COVER_MS);
  }

  /** @param isAbrupt the stream had been established, and did not end with status OK */
  ended(slot: number, isAbrupt: boolean, nowMs: number): void {
    this.#untilMs.set(slot, Math.min(nowMs, this.#untilMs.get(slot) ?? -Infinity));
    if (!isAbrupt) return;
    if (!this.isExposed(nowMs)) this.#exposedSinceMs = nowMs;
    this.#exposedUntilMs = nowMs + EXPOSURE_MS;
  }

  isExposed(nowMs: number): boolean {
    return nowMs < this.#exposedUntilMs;
  }

  /** The worker has lost its cover, and can still save its tasks by reconnecting. */
  isReconnecting(nowMs: number): boolean {
    return this.isExposed(nowMs) && this.#uncoveredForMs(nowMs) >= 0 && !this.mustAbort(nowMs);
  }

  mustAbort(nowMs: number): boolean {
    return this.isExposed(nowMs) && this.#uncoveredForMs(nowMs) >= RECONNECT_MS;
  }

  #uncoveredForMs(nowMs: number): number {
    return nowMs - Math.max(this.#exposedSinceMs, ...this.#untilMs.values());
  }
}
