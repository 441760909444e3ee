// Rate limits on calls and on failed authentication attempts.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { type Principal, reachBy } from "./principal.js";

// So many at once, and then one each while: the generic cell rate algorithm, whose whole state of a caller is the time at
// which his next one is due. Both are in milliseconds of one clock.

class Pace {
  readonly #apartMs: number;
  readonly #burstMs: number;

  /**
   * @param apartMs between two that come steadily; 0: as many as they like
   * @param burstMs of steady ones, which may come at once
   */
  constructor(apartMs: number, burstMs: number) {
    this.#apartMs = apartMs;
    this.#burstMs = burstMs;
  }

  /** In how many milliseconds the next one may come; 0 for now. */
  waitMs(dueMs: number | undefined, nowMs: number): number {
    return Math.max(0, Math.ceil(this.after(dueMs, nowMs) - nowMs - this.#burstMs));
  }

  /** When the next one is due after one that comes now. */
  after(dueMs: number | undefined, nowMs: number): number {
    return Math.max(dueMs ?? 0, nowMs) + this.#apartMs;
  }
}

// How many calls each caller may make: so many a second, and at once as many as in a second. Each process counts
// for itself.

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

// Bounds how many wrong tokens are looked at, by the address that they come from. Behind a proxy many callers have one
// address: who shows a right token there must not pay for his neighbours. So a guess at one token is held up by guesses at the
// same one alone, and a text that was right before is never held up.

/** Steady ones are a second apart. */
export const WRONG_AT_ONCE = 20;
const APART_MS = 1_000;
const PACE = new Pace(APART_MS, WRONG_AT_ONCE * APART_MS);
/** Past it those that had a wrong one longest ago are forgotten. */
const MAX_KEPT = 10_000;
/** Groups of an IPv6 address that are the same for all that one customer has (a /64). */
const NETWORK_GROUPS = 4;

export interface ShownToken {
  /** IP address that it comes from. */
  readonly address: string;
  /** That of the token that it claims to be; undefined where there is none with it, and nothing to be compared. */
  readonly id: string | undefined;
}

export class WrongTokens {
  /** When the next one is due, by the monotonic clock: of an address, and of an address with the id of a token. */
  readonly #dueMs = new OldestFirstMap<string, number>();

  /** What to answer in place of looking at it; undefined where it is to be looked at. */
  heldUp({ address, id }: ShownToken, nowMs = performance.now()): Principal | undefined {
    return id === undefined ? undefined : tooMany(this.#waitMs(keyOf(address, id), nowMs));
  }

  /** It was wrong. What to answer in place of that, where there were too many. */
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

/** What stands for the holder of an address: of IPv6 he has more than could be counted. */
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
