// The races of runs whose timers were not observed: those of version 0.2, and the first run with steps of a type
// that had used none. Such a run stores a `call:N` marker for a call that followed a native timer or I/O.
import { monotonicMs } from "../real-time.js";
import type { StepLog } from "../steps/step-log.js";
import { type Call, type Calls, isStep } from "./calls.js";

interface CallMarker {
  readonly key: string;
  /** Time since the handler was called. */
  readonly afterMs: number;
  /** The open calls that no earlier marker lists. */
  readonly open?: readonly string[];
}

interface LiveTimer {
  readonly delayMs: number;
  readonly neighbors: readonly string[];
}

/** A timer can beat a step whose function has returned, while its result is being committed. */
const TOLERANCE_MS = 250;
const MAX_LISTED_CALLS = 1_000;

export class UnobservedRaces {
  readonly #log: StepLog;
  readonly #calls: Calls;
  readonly #listed = new Set<string>();
  #markers: readonly (CallMarker & { readonly position: number })[] = [];

  constructor(log: StepLog, calls: Calls) {
    this.#log = log;
    this.#calls = calls;
  }

  /** Call it once the log is loaded. */
  read(): void {
    this.#markers = Array.from(this.#log.markers("call:"), ([, { value = "", position }]) => ({
      ...(JSON.parse(value) as CallMarker),
      position,
    }));
    for (const { open = [] } of this.#markers) for (const key of open) this.#listed.add(key);
  }

  isListed(key: string): boolean {
    return this.#listed.has(key);
  }

  /** The value of the marker for an unprompted call. */
  markerFor({ key }: Call, startedAtMs: number): string {
    const open = [...this.#calls.open.keys()]
      .filter((other) => !this.#listed.has(other))
      .slice(0, MAX_LISTED_CALLS);
    for (const other of open) this.#listed.add(other);
    // Version 0.2 requires `arrivals`.
    return JSON.stringify({
      key,
      open,
      afterMs: Math.ceil(monotonicMs() - startedAtMs),
      arrivals: [],
    });
  }

  /** The live timer that was short enough to fire before the call finished. */
  winnerOver<Timer extends LiveTimer>(
    call: Call,
    order: number,
    live: Iterable<Timer>,
  ): Timer | undefined {
    if (this.#markers.length === 0) return undefined;
    const first = this.#markers.findIndex(({ open }) => open?.includes(call.key));
    const missed = this.#markers.find(
      ({ key, position }, index) =>
        first >= 0 &&
        (index === first || (index > first && position < order)) &&
        !this.#calls.wasCalled(key),
    );
    return [...live]
      .sort((a, b) => a.delayMs - b.delayMs)
      .find(({ delayMs, neighbors }) => {
        if (neighbors.includes(call.key) && delayMs < (durationOf(call) ?? 0)) return true;
        const rivals = neighbors.flatMap((key) => this.#calls.open.get(key) ?? []);
        const hasLost = (rival: Call): boolean =>
          (durationOf(rival) ?? Infinity) + TOLERANCE_MS < delayMs;
        // Node starts a timer at the time of the current loop iteration, so it can seem to fire early.
        return (
          missed !== undefined &&
          delayMs <= missed.afterMs + TOLERANCE_MS &&
          !(rivals.length > 0 && rivals.every(hasLost))
        );
      });
  }
}

function durationOf(call: Call): number | undefined {
  const { stored } = call;
  return stored && isStep(call) ? (stored.finishedAtMs ?? 0) - stored.startedAtMs : undefined;
}
