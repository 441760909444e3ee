// Rate limits on calls and on failed authentication attempts.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { type Principal, scopeOfPrincipal } from "./principal.js";

// The generic cell rate algorithm (GCRA), which allows a burst and then a steady rate. A caller's only state is
// the time when its next call is due. All times are in milliseconds on one clock.

class GcraLimiter {
  readonly #intervalMs: number;
  readonly #burstMs: number;

  /**
   * @param intervalMs interval between calls at the steady rate, or 0 for no limit
   * @param burstMs how much of the steady rate, in time, may be used in one burst
   */
  constructor(intervalMs: number, burstMs: number) {
    this.#intervalMs = intervalMs;
    this.#burstMs = burstMs;
  }

  /** Milliseconds until the next call is allowed, or 0 if it is allowed now. */
  waitMs(dueMs: number | undefined, nowMs: number): number {
    return Math.max(0, Math.ceil(this.nextDueMs(dueMs, nowMs) - nowMs - this.#burstMs));
  }

  /** The next due time after a call made now. */
  nextDueMs(dueMs: number | undefined, nowMs: number): number {
    return Math.max(dueMs ?? 0, nowMs) + this.#intervalMs;
  }
}

// Limits each caller's calls per second, with a burst of one second's worth. Each process counts separately.

const BURST_MS = 1_000;

export class CallRateLimiter {
  readonly #limiter: GcraLimiter;
  /** When each caller's next call is due, on the monotonic clock. */
  readonly #dueMs = new WeakMap<Principal, number>();

  /** @param perSecond undefined for no limit */
  constructor(perSecond: number | undefined) {
    this.#limiter = new GcraLimiter(perSecond === undefined ? 0 : 1_000 / perSecond, BURST_MS);
  }

  /** Counts a call and returns 0, or returns the milliseconds to wait if it is over the limit. */
  tryAcquire(caller: Principal, nowMs = performance.now()): number {
    // Nodes and gateways call on behalf of many clients.
    if (caller.kind !== "granted" || scopeOfPrincipal(caller, "mesh") !== undefined) return 0;
    const dueMs = this.#dueMs.get(caller);
    const waitMs = this.#limiter.waitMs(dueMs, nowMs);
    if (waitMs === 0) this.#dueMs.set(caller, this.#limiter.nextDueMs(dueMs, nowMs));
    return waitMs;
  }
}

// Rate-limits invalid tokens by source address. Callers behind a proxy share an address, and one with a valid
// token must not be blocked by the others. So a token check is delayed only by guesses at that same token, and
// a previously verified token is never delayed.

/** The burst size. The steady rate is one per second. */
export const INVALID_TOKEN_BURST = 20;
const INVALID_TOKEN_INTERVAL_MS = 1_000;
const INVALID_TOKEN_LIMITER = new GcraLimiter(
  INVALID_TOKEN_INTERVAL_MS,
  INVALID_TOKEN_BURST * INVALID_TOKEN_INTERVAL_MS,
);
/** Above this limit, the entries with the oldest failures are evicted. */
const MAX_TRACKED_KEYS = 10_000;
/** Number of IPv6 address groups that identify one customer's network (a /64). */
const NETWORK_GROUPS = 4;

export interface PresentedToken {
  /** The source IP address. */
  readonly address: string;
  /** The ID that the token claims. Undefined if no such token exists, so there is nothing to compare. */
  readonly id: string | undefined;
}

export class InvalidTokenLimiter {
  /** Next due time on the monotonic clock, by address and by address plus token ID. */
  readonly #dueMs = new OldestFirstMap<string, number>();

  /** Returns a rate-limited principal if the token must not be checked yet, otherwise undefined. */
  check({ address, id }: PresentedToken, nowMs = performance.now()): Principal | undefined {
    return id === undefined
      ? undefined
      : rateLimitedPrincipal(this.#waitMs(keyOf(address, id), nowMs));
  }

  /** Records an invalid token. Returns a rate-limited principal if there were too many. */
  recordFailure({ address, id }: PresentedToken, nowMs = performance.now()): Principal | undefined {
    if (id !== undefined) this.#recordFailure(keyOf(address, id), nowMs);
    const key = keyOf(address);
    const rejection = rateLimitedPrincipal(this.#waitMs(key, nowMs));
    if (rejection === undefined) this.#recordFailure(key, nowMs);
    return rejection;
  }

  #waitMs(key: string, nowMs: number): number {
    return INVALID_TOKEN_LIMITER.waitMs(this.#dueMs.get(key), nowMs);
  }

  #recordFailure(key: string, nowMs: number): void {
    this.#dueMs.renew(key, INVALID_TOKEN_LIMITER.nextDueMs(this.#dueMs.get(key), nowMs));
    if (this.#dueMs.size > MAX_TRACKED_KEYS) this.#dueMs.takeOldest();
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

function rateLimitedPrincipal(retryAfterMs: number): Principal | undefined {
  if (retryAfterMs === 0) return undefined;
  const reason = "too many invalid tokens from this address: wait, then retry with a valid token";
  return { kind: "stranger", reason, retryAfterMs };
}
