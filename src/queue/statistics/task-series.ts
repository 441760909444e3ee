// The last hour of statistics for one queue, one type or all tasks, as a ring buffer with one value per step.
// It has a fixed size of 20 KB.
import type { TaskSeries } from "../../gen/mesh/v1/statistics.js";
import type { TaskTally } from "./task-tally.js";

/** One hour of steps, plus the one in progress. */
export const STEPS = 361;
export const STEP_MS = 10_000;
/** The same number of these steps covers 6 minutes. */
export const FINE_STEP_MS = 1_000;

/** Task counts at one moment. Unknown values are undefined. */
export interface TaskDepth {
  readonly pending?: number;
  readonly running?: number;
  readonly scheduled?: number;
  readonly dead?: number;
  readonly oldestWaitingMs?: number;
  /** The distinct types of the tasks that are next in line. */
  readonly headTypes?: readonly string[];
}

/** The depth of two queues together. */
export function combinedDepth(a: TaskDepth, b: TaskDepth = {}): TaskDepth {
  return {
    pending: (a.pending ?? 0) + (b.pending ?? 0),
    running: (a.running ?? 0) + (b.running ?? 0),
    scheduled: (a.scheduled ?? 0) + (b.scheduled ?? 0),
    dead: (a.dead ?? 0) + (b.dead ?? 0),
    oldestWaitingMs: Math.max(a.oldestWaitingMs ?? 0, b.oldestWaitingMs ?? 0),
  };
}

/** One number per step, NaN if unknown. */
class Column {
  readonly #values = new Float32Array(STEPS).fill(NaN);

  set(step: number, value: number): void {
    this.#values[step % STEPS] = value;
  }

  /** @param to exclusive */
  read(from: number, to: number): number[] {
    return Array.from(
      { length: to - from },
      (_, offset) => this.#values[(from + offset) % STEPS] ?? NaN,
    );
  }
}

class QuantileColumns {
  readonly #columns = { p50: new Column(), p95: new Column(), p99: new Column() };

  set(step: number, quantileMs: (q: number) => number): void {
    const { p50, p95, p99 } = this.#columns;
    p50.set(step, quantileMs(0.5));
    p95.set(step, quantileMs(0.95));
    p99.set(step, quantileMs(0.99));
  }

  read(from: number, to: number) {
    const { p50, p95, p99 } = this.#columns;
    return { p50: p50.read(from, to), p95: p95.read(from, to), p99: p99.read(from, to) };
  }
}

export class Series {
  readonly #depths = {
    pending: new Column(),
    running: new Column(),
    scheduled: new Column(),
    dead: new Column(),
    oldestWaitingMs: new Column(),
  };
  readonly #counts = {
    submitted: new Column(),
    completed: new Column(),
    failed: new Column(),
    died: new Column(),
  };
  readonly #waitingMs = new QuantileColumns();
  readonly #runningMs = new QuantileColumns();

  /** Records the counts of a step. An undefined tally means that they are unknown. */
  close(step: number, tally: TaskTally | undefined): void {
    const { submitted, completed, failed, died } = this.#counts;
    submitted.set(step, tally?.counts.submitted ?? NaN);
    completed.set(step, tally?.counts.completed ?? NaN);
    failed.set(step, tally?.counts.failed ?? NaN);
    died.set(step, tally?.counts.dead ?? NaN);
    this.#waitingMs.set(step, (q) => tally?.waitTimes.quantileMs(q) ?? NaN);
    this.#runningMs.set(step, (q) => tally?.runTimes.quantileMs(q) ?? NaN);
  }

  /** Records the depths for a step. */
  sample(step: number, depth: TaskDepth): void {
    const { pending, running, scheduled, dead, oldestWaitingMs } = this.#depths;
    pending.set(step, depth.pending ?? NaN);
    running.set(step, depth.running ?? NaN);
    scheduled.set(step, depth.scheduled ?? NaN);
    dead.set(step, depth.dead ?? NaN);
    oldestWaitingMs.set(step, depth.oldestWaitingMs ?? NaN);
  }

  /** The steps from `from` up to, but excluding, `to`. */
  read(name: string, from: number, to: number): TaskSeries {
    const { pending, running, scheduled, dead, oldestWaitingMs } = this.#depths;
    const { submitted, completed, failed, died } = this.#counts;
    return {
      name,
      pending: pending.read(from, to),
      running: running.read(from, to),
      scheduled: scheduled.read(from, to),
      dead: dead.read(from, to),
      oldestWaitingMs: oldestWaitingMs.read(from, to),
      submitted: submitted.read(from, to),
      completed: completed.read(from, to),
      failed: failed.read(from, to),
      died: died.read(from, to),
      waitingMs: this.#waitingMs.read(from, to),
      runningMs: this.#runningMs.read(from, to),
    };
  }
}
