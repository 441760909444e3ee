// What tasks have taken from a named limit within its last period. Spacing alone lets a period exceed its count by the
// burst and one task's amount, which a provider with a strict quota would reject.
import type { RecentUse } from "../../gen/mesh/v1/limit.js";
import type { RateLimit } from "../../gen/mesh/v1/queue.js";

/** Uses expire together in this many slots per period. That bounds the state, and costs up to 1% of the rate. */
const SLOTS = 100;

export class RateWindow {
  /** Ordered by expiry. */
  #uses: RecentUse[];
  #total: number;

  constructor(uses: readonly RecentUse[] = []) {
    this.#uses = [...uses];
    this.#total = uses.reduce((sum, { amount }) => sum + amount, 0);
  }

  get uses(): readonly RecentUse[] {
    return this.#uses;
  }

  usedAt(nowMs: number): number {
    return this.#uses.reduce((sum, use) => sum + (use.untilMs > nowMs ? use.amount : 0), 0);
  }

  /**
   * The earliest time at which the amount fits. If the count was lowered below it after the task's submission, that
   * is when the window is empty.
   */
  fitsAtMs({ count }: RateLimit, amount: number): number {
    let excess = this.#total + amount - count;
    let atMs = 0;
    for (const use of this.#uses) {
      if (excess <= 0) break;
      excess -= use.amount;
      atMs = use.untilMs;
    }
    return atMs;
  }

  take({ perMs }: RateLimit, amount: number, atMs: number): void {
    const uses = this.#uses;
    while ((uses[0]?.untilMs ?? Infinity) <= atMs) this.#total -= uses.shift()?.amount ?? 0;
    const slotMs = Math.ceil(perMs / SLOTS);
    const slotEndMs = Math.ceil((atMs + perMs) / slotMs) * slotMs;
    const last = uses.at(-1);
    // A use is never changed in place, because snapshots share it.
    if (last !== undefined && last.untilMs >= slotEndMs)
      uses[uses.length - 1] = { untilMs: last.untilMs, amount: last.amount + amount };
    else uses.push({ untilMs: slotEndMs, amount });
    this.#total += amount;
  }

  /** Lets no use count for longer than a period that was changed at `atMs`. */
  shorten({ perMs }: RateLimit, atMs: number): void {
    this.#uses = this.#uses.map(({ untilMs, amount }) => ({
      untilMs: Math.min(untilMs, atMs + perMs),
      amount,
    }));
  }
}
