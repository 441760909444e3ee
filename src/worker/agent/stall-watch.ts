// Detects stalls of this process, such as a blocking handler, a long garbage collection, an overloaded machine
// or SIGSTOP. A lease or leadership may have expired during a stall.
import { repeat, type StopRepeating } from "../../platform/timers/repeat.js";

/**
 * The number of checks within the shortest stall threshold, which sets the measurement precision. With default
 * timings the interval equals a Raft tick, so one wakeup serves both.
 */
const CHECKS_PER_STALL = 6;

export interface StallWatchOptions {
  /** Monotonic, milliseconds. */
  readonly monotonicMs: () => number;
  /** Schedules the checks. */
  readonly repeat?: typeof repeat | undefined;
  /** Stalls longer than this are counted and reported. */
  readonly thresholdMs: number;
  /** Called for a counted stall, after the listeners. */
  readonly onThresholdExceeded: (stallMs: number) => void;
}

export interface StallCounts {
  readonly stalls: number;
  readonly longestStallMs: number;
}

interface Listener {
  readonly longerThanMs: number;
  readonly notify: (stallMs: number) => void;
}

/**
 * Measures the gaps between timer callbacks. Call `check` before acting on state that a stall may have
 * invalidated, because other callbacks can run before the timer.
 */
export class StallWatch {
  readonly #options: StallWatchOptions;
  readonly #listeners: Listener[] = [];
  #stopChecking: StopRepeating | undefined;
  #shortestMs: number;
  #checkedAtMs = 0;
  #stalls = 0;
  #longestMs = 0;

  constructor(options: StallWatchOptions) {
    this.#options = options;
    this.#shortestMs = options.thresholdMs;
  }

  /** Adds a listener. Call it before `start`. Listeners run in order, before `check` returns. */
  onStall(longerThanMs: number, notify: (stallMs: number) => void): void {
    this.#listeners.push({ longerThanMs, notify });
    this.#shortestMs = Math.min(this.#shortestMs, longerThanMs);
  }

  /** Starts checking for stalls, several times within the shortest threshold. */
  start(): void {
    this.#checkedAtMs = this.#options.monotonicMs();
    this.#stopChecking = (this.#options.repeat ?? repeat)(
      () => this.check(),
      this.#shortestMs / CHECKS_PER_STALL,
    );
  }

  /** Stops checking and keeps the counts. */
  stop(): void {
    this.#stopChecking?.();
    this.#stopChecking = undefined;
  }

  /** Reports a stall that has just ended, if there was one. */
  check(): void {
    if (this.#stopChecking === undefined) return;
    const nowMs = this.#options.monotonicMs();
    const stallMs = nowMs - this.#checkedAtMs;
    this.#checkedAtMs = nowMs;
    if (stallMs <= this.#shortestMs) return;
    for (const { longerThanMs, notify } of this.#listeners)
      if (stallMs > longerThanMs) notify(stallMs);
    const { thresholdMs, onThresholdExceeded } = this.#options;
    if (stallMs <= thresholdMs) return;
    this.#stalls += 1;
    this.#longestMs = Math.max(this.#longestMs, Math.round(stallMs));
    onThresholdExceeded(stallMs);
  }

  /** The number of stalls since the start, and the longest in milliseconds. */
  counts(): StallCounts {
    return { stalls: this.#stalls, longestStallMs: this.#longestMs };
  }
}
