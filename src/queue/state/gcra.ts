// The generic cell rate algorithm (ITU-T I.371, virtual scheduling) in integer arithmetic. The state of a rate
// limit is a single time, identical on every node that saw the same starts.
import type { RateLimit } from "../../gen/mesh/v1/queue.js";

/**
 * The theoretical arrival time: when the next start would occur if starts were evenly spaced. It is `wholeMs` +
 * `parts` / count, with `0 <= parts < count`, which avoids rounding errors. For a fixed window, `wholeMs` is the
 * window's end and `parts` is the number of starts in it.
 */
export interface RateState {
  readonly wholeMs: number;
  readonly parts: number;
}

export const UNUSED_RATE: RateState = { wholeMs: 0, parts: 0 };

/** The earliest time at which the next task may start, in milliseconds since the epoch. */
export function nextStartMs(
  { count, perMs, burst, fixedWindow }: RateLimit,
  state: RateState,
): number {
  if (fixedWindow === true) return state.parts < count ? 0 : state.wholeMs;
  return state.wholeMs + Math.ceil((state.parts - (burst - 1) * perMs) / count);
}

/**
 * The state after a start at `atMs`. Between any two starts that are w milliseconds apart, fewer than burst +
 * (w + 1) × count / perMs tasks start.
 *
 * @param amount what the start takes from the count. It delays the next start, so any amount is admitted equally soon.
 */
export function afterStart(
  { count, perMs, fixedWindow }: RateLimit,
  state: RateState,
  atMs: number,
  amount = 1,
): RateState {
  if (fixedWindow === true)
    return atMs < state.wholeMs
      ? { wholeMs: state.wholeMs, parts: state.parts + 1 }
      : { wholeMs: atMs + perMs, parts: 1 };
  // The clock has millisecond resolution, so a start due within the last millisecond is not late.
  const isDue = state.wholeMs >= atMs || (state.wholeMs === atMs - 1 && state.parts > 0);
  const base = isDue ? state : { wholeMs: atMs, parts: 0 };
  const parts = base.parts + amount * perMs;
  return { wholeMs: base.wholeMs + Math.floor(parts / count), parts: parts % count };
}

/**
 * The state after the limit changes at `atMs`. Used allowance stays used, but a queue never waits longer than
 * if it had just spent its whole burst.
 */
export function afterLimitChange(
  { count, perMs, burst }: RateLimit,
  { wholeMs, parts }: RateState,
  atMs: number,
): RateState {
  const exhaustedMs = atMs + Math.ceil((burst * perMs) / count);
  return { wholeMs: Math.min(wholeMs + (parts > 0 ? 1 : 0), exhaustedMs), parts: 0 };
}

/** The state of a rate that is set, changed, kept or removed at `atMs`. */
export function afterRateChange(
  before: RateLimit | undefined,
  after: RateLimit | undefined,
  state: RateState,
  atMs: number,
): RateState {
  // The state of a fixed window means nothing to the other algorithm, and stays valid when its limit changes.
  if (after === undefined || after.fixedWindow !== before?.fixedWindow) return UNUSED_RATE;
  const isKept = after.fixedWindow === true || isEqualRate(after, before);
  return isKept ? state : afterLimitChange(after, state, atMs);
}

export function isEqualRate(a: RateLimit | undefined, b: RateLimit | undefined): boolean {
  return (
    a?.count === b?.count &&
    a?.perMs === b?.perMs &&
    a?.burst === b?.burst &&
    a?.fixedWindow === b?.fixedWindow
  );
}
