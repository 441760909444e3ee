// The worker's half of crash detection: it must abort before the leader can mistake it for dead.
import { COVER_MS, type Grace } from "./timing.js";

interface Exposure {
  readonly address: string;
  readonly grace: Grace;
  /** The start of the current unbroken run of exposures with this grace period. */
  readonly sinceMs: number;
  readonly untilMs: number;
}

/**
 * A worker is *exposed* while a witness may report one of its streams as closed, and *covered* while
 * another would report it as present. All times are from one monotonic clock.
 */
export class Cover {
  /** The time until which each slot covers the worker. */
  readonly #coveredUntilBySlot = new Map<number, number>();
  /** The latest exposure for each address and grace period. */
  #exposures: readonly Exposure[] = [];

  /** Records that a witness attested to the worker's presence, in response to the ping sent at `sentAtMs`. */
  recordAttestation(slot: number, sentAtMs: number): void {
    this.#coveredUntilBySlot.set(slot, sentAtMs + COVER_MS);
  }

  recordStreamEnd(slot: number, nowMs: number): void {
    this.#coveredUntilBySlot.set(
      slot,
      Math.min(nowMs, this.#coveredUntilBySlot.get(slot) ?? -Infinity),
    );
  }

  /** Records that an established stream to `address` closed with a status other than OK. */
  expose(address: string, grace: Grace, nowMs: number): void {
    const activeExposures = this.#activeExposures(nowMs);
    const sinceMs = activeExposures.find((one) => one.grace === grace)?.sinceMs ?? nowMs;
    this.#exposures = [
      ...activeExposures.filter((one) => one.address !== address || one.grace !== grace),
      { address, grace, sinceMs, untilMs: nowMs + grace.exposureMs },
    ];
  }

  /** Drops the exposures to the witness at `address`, which can no longer report anything. */
  withdraw(address: string): void {
    this.#exposures = this.#exposures.filter((one) => one.address !== address);
  }

  isExposed(nowMs: number): boolean {
    return this.#activeExposures(nowMs).length > 0;
  }

  /** Whether the worker has lost its cover, but can still keep its tasks by reconnecting. */
  isReconnecting(nowMs: number): boolean {
    return this.isExposed(nowMs) && nowMs >= this.#coveredUntilMs && !this.mustAbort(nowMs);
  }

  mustAbort(nowMs: number): boolean {
    return this.#activeExposures(nowMs).some(
      ({ grace, sinceMs }) => nowMs - Math.max(sinceMs, this.#coveredUntilMs) >= grace.reconnectMs,
    );
  }

  get #coveredUntilMs(): number {
    return Math.max(...this.#coveredUntilBySlot.values());
  }

  #activeExposures(nowMs: number): readonly Exposure[] {
    return this.#exposures.filter(({ untilMs }) => nowMs < untilMs);
  }
}
