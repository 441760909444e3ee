// Built-ins that handlers share with what runs them. A user's module may change them for itself, as polyfills
// and fake timers do: its host goes on with those that it has kept from before.

interface Builtins {
  setTimeout: (run: () => void, delayMs: number) => NodeJS.Timeout;
  clearTimeout: (timer: NodeJS.Timeout | undefined) => void;
  setImmediate: (run: () => void) => NodeJS.Immediate;
  clearImmediate: (immediate: NodeJS.Immediate | undefined) => void;
  /** Monotonic, from the start of this thread or process. */
  elapsedMs: () => number;
  /** Wall clock, milliseconds since the epoch. */
  nowMs: () => number;
  /** Monotonic, the same one for all of the machine. */
  machineNs: () => bigint;
}

/** As they are at each call, until they are kept. */
export const own: Builtins = {
  setTimeout: (run, delayMs) => setTimeout(run, delayMs),
  clearTimeout: (timer) => clearTimeout(timer),
  setImmediate: (run) => setImmediate(run),
  clearImmediate: (immediate) => clearImmediate(immediate),
  elapsedMs: () => performance.now(),
  nowMs: () => Date.now(),
  machineNs: () => process.hrtime.bigint(),
};

/** Call it before a user's module is loaded: from here on they are what they are now. */
export function keepBuiltins(): void {
  own.setTimeout = setTimeout;
  own.clearTimeout = clearTimeout;
  own.setImmediate = setImmediate;
  own.clearImmediate = clearImmediate;
  own.elapsedMs = performance.now.bind(performance);
  own.nowMs = Date.now;
  own.machineNs = process.hrtime.bigint.bind(process.hrtime);
}
