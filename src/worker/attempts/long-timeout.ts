// A timer without Node's limit of 24.8 days, beyond which setTimeout fires immediately.
import { own } from "./own-builtins.js";

const MAX_TIMER_MS = 2_147_483_647;

export type Timers = Pick<typeof own, "setTimeout" | "clearTimeout">;

/** Calls `fire` after `delayMs`. Returns the function that stops the timer. */
export function startTimeout(delayMs: number, fire: () => void, timers: Timers = own): () => void {
  let timer: NodeJS.Timeout;
  const arm = (leftMs: number): void => {
    const next = leftMs > MAX_TIMER_MS ? () => arm(leftMs - MAX_TIMER_MS) : fire;
    timer = timers.setTimeout(next, Math.min(leftMs, MAX_TIMER_MS));
  };
  arm(delayMs);
  return () => timers.clearTimeout(timer);
}
