// Reads the Retry-After header of a provider's response (RFC 9110, section 10.2.3).
import { LIMIT_LIMITS } from "./request-limits.js";

/** Milliseconds, or the header as it is: seconds, an HTTP date, or null if the response has none. */
export type Delay = number | string | null | undefined;

const MAX_DELAY_MS = LIMIT_LIMITS.blockMs;
/** A response without a valid header still asks for a pause. */
const DEFAULT_DELAY_MS = 1_000;

/** At most a day. A header never yields 0, which would end a block. */
export function delayMsOf(delay: Delay): number {
  if (typeof delay === "number") return Math.min(delay, MAX_DELAY_MS);
  const ms = headerMs((delay ?? "").trim());
  return Number.isNaN(ms) ? DEFAULT_DELAY_MS : Math.min(Math.max(1, Math.ceil(ms)), MAX_DELAY_MS);
}

export function isDelay(value: unknown): value is Delay {
  return typeof (value ?? "") === "string" || (typeof value === "number" && value >= 0);
}

function headerMs(text: string): number {
  if (/^\d+(?:\.\d+)?$/.test(text)) return Number(text) * 1_000;
  // Each form of an HTTP date starts with the weekday, and is in GMT even if it does not say so.
  if (!/^[A-Z][a-z]{2}.*\d\d:\d\d/.test(text)) return NaN;
  return Date.parse(/(?:GMT|UTC|[+-]\d{4})$/.test(text) ? text : `${text} GMT`) - Date.now();
}
