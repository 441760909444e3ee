// Built-ins that the runtime shares with handlers. A user module may replace them, as polyfills and fake timers
// do, so the host keeps the originals.
import { runInThisContext } from "node:vm";

interface Builtins {
  setTimeout: (run: () => void, delayMs: number) => NodeJS.Timeout;
  clearTimeout: (timer: NodeJS.Timeout | undefined) => void;
  setImmediate: (run: () => void) => NodeJS.Immediate;
  clearImmediate: (immediate: NodeJS.Immediate | undefined) => void;
  /** Monotonic, from the start of this thread or process. */
  elapsedMs: () => number;
  /** Wall clock, milliseconds since the epoch. */
  nowMs: () => number;
  /** Monotonic. In Node.js, it is shared by the whole machine. */
  machineNs: () => bigint;
}

/** Delegates to the current globals until `captureBuiltins` is called. */
export const builtins: Builtins = {
  setTimeout: (run, delayMs) => setTimeout(run, delayMs),
  clearTimeout: (timer) => clearTimeout(timer),
  setImmediate: (run) => setImmediate(run),
  clearImmediate: (immediate) => clearImmediate(immediate),
  elapsedMs: () => performance.now(),
  nowMs: () => Date.now(),
  machineNs: () => process.hrtime.bigint(),
};

/** Captures the current built-ins. Call it before loading a user module. */
export function captureBuiltins(): void {
  builtins.setTimeout = setTimeout;
  builtins.clearTimeout = clearTimeout;
  builtins.setImmediate = setImmediate;
  builtins.clearImmediate = clearImmediate;
  builtins.elapsedMs = performance.now.bind(performance);
  builtins.nowMs = Date.now;
  builtins.machineNs = process.hrtime.bigint.bind(process.hrtime);
}

/** Captured from the main context, because Jest can fake them in its sandbox before this module loads. */
const nextTick = runInThisContext("process.nextTick") as (callback: () => void) => void;
const enqueueMicrotask = runInThisContext("queueMicrotask") as typeof queueMicrotask;

/** A tick that a microtask requests runs once the microtask queue is empty. */
export function afterMicrotasks(callback: () => void, onQueued?: () => void): void {
  enqueueMicrotask(() => {
    onQueued?.();
    nextTick(callback);
  });
}

// The machine's monotonic clock, shared by all its threads and processes. In contrast, performance.now() has a
// different origin in each. In Bun and Deno, so does this clock until the thread has aligned it.

const NS_PER_MS = 1_000_000;
let machineOffsetMs = 0;

/** Milliseconds since an arbitrary fixed point. */
export function machineMs(): number {
  return Number(builtins.machineNs()) / NS_PER_MS + machineOffsetMs;
}

/** Moves this thread's `machineMs`, to align it with another thread's. */
export function shiftMachineClock(byMs: number): void {
  machineOffsetMs += byMs;
}

// A timer without Node's limit of 24.8 days, beyond which setTimeout fires immediately.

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
