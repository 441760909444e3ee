// Bounds how many wrong tokens are looked at, by the address that they come from. Behind a proxy many callers have one
// address: who shows a right token there must not pay for his neighbours. So a guess at one token is held up by guesses at the
// same one alone, and a text that was right before is never held up.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import { Pace } from "./pace.js";
import type { Principal } from "./principal.js";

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
