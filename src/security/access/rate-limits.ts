// Rate limits on calls and on failed authentication attempts.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { type Principal, reachBy } from "./principal.js";

// The generic cell rate algorithm (GCRA), which allows a burst and then a steady rate. A caller's only state is
// the time when its next call is due. All times are in milliseconds on one clock.

class Pace {
  readonly #apartMs: number;
  readonly #burstMs: number;

  /**
   * @param apartMs interval between calls at the steady rate, or 0 for no limit
   * @param burstMs how much of the steady rate, in time, may be used in one burst
   */
  constructor(apartMs: number, burstMs: number) {
    this.#apartMs = apartMs;
    this.#burstMs = burstMs;
  }

  /** Milliseconds until the next call is allowed, or 0 if it is allowed now. */
  waitMs(dueMs: number | undefined, nowMs: number): number {
    return Math.max(0, Math.ceil(this.after(dueMs, nowMs) - nowMs - this.#burstMs));
  }

  /** The next due time after a call made now. */
  after(dueMs: number | undefined, nowMs: number): number {
    return Math.max(dueMs ?? 0, nowMs) + this.#apartMs;
  }
}

// Limits each caller's calls per second, with a burst of one second's worth. Each process counts separately.

const BURST_MS = 1_000;

export class CallRates {
  readonly #pace: Pace;
  /** When each caller's next call is due, on the monotonic clock. */
  readonly #dueMs = new WeakMap<Principal, number>();

  /** @param perSecond undefined for no limit */
  constructor(perSecond: number | undefined) {
    this.#pace = new Pace(perSecond === undefined ? 0 : 1_000 / perSecond, BURST_MS);
  }

  /** Counts a call and returns 0, or returns the milliseconds to wait if it is over the limit. */
  take(caller: Principal, nowMs = performance.now()): number {
    // Nodes and gateways call on behalf of many clients.
    if (caller.kind !== "granted" || reachBy(caller, "mesh") !== undefined) return 0;
    const dueMs = this.#dueMs.get(caller);
    const waitMs = this.#pace.waitMs(dueMs, nowMs);
    if (waitMs === 0) this.#dueMs.set(caller, this.#pace.after(dueMs, nowMs));
    return waitMs;
  }
}

// Rate-limits invalid tokens by source address. Callers behind a proxy share an address, and one with a valid
// token must not be blocked by the others. So a token check is delayed only by guesses at that same token, and
// a previously verified token is never delayed.

/** The burst size. The steady rate is one per second. */
export const WRONG_AT_ONCE = 20;
const APART_MS = 1_000;
const PACE = new Pace(APART_MS, WRONG_AT_ONCE * APART_MS);
/** Above this limit, the entries with the oldest failures are evicted. */
const MAX_KEPT = 10_000;
/** Number of IPv6 address groups that identify one customer's network (a /64). */
const NETWORK_GROUPS = 4;

export interface ShownToken {
  /** The source IP address. */
  readonly address: string;
  /** The ID that the token claims. Undefined if no such token exists, so there is nothing to compare. */
  readonly id: string | undefined;
}

export class WrongTokens {
  /** Next due time on the monotonic clock, by address and by address plus token ID. */
  readonly #dueMs = new OldestFirstMap<string, number>();

  /** Returns a rate-limited principal if the token must not be checked yet, otherwise undefined. */
  heldUp({ address, id }: ShownToken, nowMs = performance.now()): Principal | undefined {
    return id === undefined ? undefined : tooMany(this.#waitMs(keyOf(address, id), nowMs));
  }

  /** Records an invalid token. Returns a rate-limited principal if there were too many. */
  count({ address, id }: ShownToken, nowMs = performance.now()): Principal | undefined {
    if (id !== undefined) this.#count(keyOf(address, id), nowMs);
    const key = keyOf(address);
    const refusal = tooMany(this.#waitMs(key, nowMs));
    if (refusal === undefined) this.#count(key, nowMs);
    return refusal;
  }

  #waitMs(key: string, nowMs: number): number {
    return PACE.waitMs(this.#dueMs.get(key), nowMs);
  }

  #count(key: string, nowMs: number): void {
    this.#dueMs.renew(key, PACE.after(this.#dueMs.get(key), nowMs));
    if (this.#dueMs.size > MAX_KEPT) this.#dueMs.takeOldest();
  }
}

/**
 * The rate limit key of an address. For IPv6 it is the network, because one client has too many addresses to
 * count.
 */
export function networkOf(address: string): string {
  const plain = address.replace(/^::ffff:(?=[\d.]+$)/i, "");
  if (!plain.includes(":")) return plain;
  const [front = [], back] = plain.split("::").map((part) => part.split(":").filter(Boolean));
  const zeros = back === undefined ? 0 : Math.max(0, 8 - front.length - back.length);
  const groups = [...front, ...Array.from({ length: zeros }, () => "0"), ...(back ?? [])];
  return groups.slice(0, NETWORK_GROUPS).join(":");
}

function keyOf(address: string, id = ""): string {
  return `${networkOf(address)} ${id}`;
}

function tooMany(retryAfterMs: number): Principal | undefined {
  if (retryAfterMs === 0) return undefined;
  const reason = "too many invalid tokens from this address: wait, then retry with a valid token";
  return { kind: "stranger", reason, retryAfterMs };
}
