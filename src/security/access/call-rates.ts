// How many calls each caller may make: so many a second, and at once as many as in a second. Each process counts
// for itself.
import { Pace } from "./pace.js";
import { type Principal, reachBy } from "./principal.js";

const BURST_MS = 1_000;

export class CallRates {
  readonly #pace: Pace;
  /** When the next call of a caller is due, by the monotonic clock. */
  readonly #dueMs = new WeakMap<Principal, number>();

  /** @param perSecond undefined: as many as they like */
  constructor(perSecond: number | undefined) {
    this.#pace = new Pace(perSecond === undefined ? 0 : 1_000 / perSecond, BURST_MS);
  }

  /** Counts a call, unless it comes too early: then it returns in how many milliseconds it may come. */
  take(caller: Principal, nowMs = performance.now()): number {
    // Nodes and gateways speak for many.
    if (caller.kind !== "granted" || reachBy(caller, "mesh") !== undefined) return 0;
    const dueMs = this.#dueMs.get(caller);
    const waitMs = this.#pace.waitMs(dueMs, nowMs);
    if (waitMs === 0) this.#dueMs.set(caller, this.#pace.after(dueMs, nowMs));
    return waitMs;
  }
}
