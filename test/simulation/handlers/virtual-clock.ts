// Replaces src/worker/attempts/real-time.ts, so that hours pass in microseconds and every run repeats exactly.
import { AsyncResource } from "node:async_hooks";
import { setImmediate as nextTurn } from "node:timers/promises";

interface Timer {
  readonly atMs: number;
  readonly fire: () => void;
}

let nowMs = 0;
/** Sorted so that the next timer to fire is last. */
let timers: Timer[] = [];

export const monotonicMs = (): number => nowMs;

export function startTimer(delayMs: number, fire: () => void): () => void {
  const timer = { atMs: nowMs + Math.max(0, Math.ceil(delayMs)), fire };
  timers.splice(timers.findLastIndex(({ atMs }) => atMs > timer.atMs) + 1, 0, timer);
  return () => void (timers = timers.filter((other) => other !== timer));
}

/** Starts a timer that async hooks cannot tell from one of Node's. Returns the function that clears it. */
export function startNativeTimer(delayMs: number, callback: () => void, isAlive: () => boolean) {
  class Timeout extends AsyncResource {
    declare _onTimeout: (() => void) | null;
  }
  Object.assign(Timeout.prototype, { _idleTimeout: delayMs, _onTimeout: callback });
  const timeout = new Timeout("Timeout");
  startTimer(delayMs, () => isAlive() && timeout.runInAsyncScope(() => timeout._onTimeout?.()));
  return () => void (timeout._onTimeout = null);
}

export function setImmediate(fire: (value?: never) => void): void {
  startTimer(0, fire);
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => startTimer(ms, resolve));
}

/** Fires timers until `isDone`, or until none is left. */
export async function runUntil(isDone: () => boolean, maxMs: number): Promise<void> {
  await nextTurn();
  while (!isDone() && nowMs < maxMs) {
    const timer = timers.pop();
    if (timer === undefined) break;
    nowMs = timer.atMs;
    timer.fire();
    await nextTurn();
  }
}

export function reset(): void {
  nowMs = 0;
  timers = [];
}
