// A timer without Node's limit of 24.8 days, beyond which setTimeout fires immediately.
import { builtins } from "./builtins.js";

const MAX_TIMER_MS = 2_147_483_647;

export type Timers = Pick<typeof builtins, "setTimeout" | "clearTimeout">;

/** Calls `fire` after `delayMs`. Returns the function that stops the timer. */
export function startTimeout(
  delayMs: number,
  fire: () => void,
  timers: Timers = builtins,
): () => void {
  let timer: NodeJS.Timeout;
  const arm = (remainingMs: number): void => {
    const next = remainingMs > MAX_TIMER_MS ? () => arm(remainingMs - MAX_TIMER_MS) : fire;
    timer = timers.setTimeout(next, Math.min(remainingMs, MAX_TIMER_MS));
  };
  arm(delayMs);
  return () => timers.clearTimeout(timer);
}
