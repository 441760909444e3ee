// The last hour of statistics for one queue, one type or all tasks, as a ring buffer with one value per step.
// It has a fixed size of 20 KB.
import type { TaskSeries } from "../../gen/mesh/v1/statistics.js";
import { TaskTally } from "./task-tally.js";

/** One hour of steps, plus the one in progress. */
export const STEPS = 361;
export const STEP_MS = 10_000;
/** The same number of these steps covers 6 minutes. */
export const FINE_STEP_MS = 1_000;

export const EMPTY_TALLY = new TaskTally();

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

/** In the order of HistoryRecord. */
export const DEPTHS = ["pending", "running", "scheduled", "dead", "oldestWaitingMs"] as const;

/** The columns that are derived from the tally of a step. */
export const MEASURES = {
  submitted: ({ counts }) => counts.submitted,
  completed: ({ counts }) => counts.completed,
  failed: ({ counts }) => counts.failed,
  died: ({ counts }) => counts.dead,
  wait50: ({ waitTimes }) => waitTimes.quantileMs(0.5),
  wait95: ({ waitTimes }) => waitTimes.quantileMs(0.95),
  wait99: ({ waitTimes }) => waitTimes.quantileMs(0.99),
  run50: ({ runTimes }) => runTimes.quantileMs(0.5),
  run95: ({ runTimes }) => runTimes.quantileMs(0.95),
  run99: ({ runTimes }) => runTimes.quantileMs(0.99),
} satisfies Record<string, (tally: TaskTally) => number>;

export type Depth = (typeof DEPTHS)[number];
export type Measure = keyof typeof MEASURES;

/** Assembles a live or stored series from its columns, which have one number per step, NaN if unknown. */
export function taskSeries(
  name: string,
  depth: (column: Depth) => number[],
  measure: (column: Measure) => number[],
): TaskSeries {
  return {
    name,
    pending: depth("pending"),
    running: depth("running"),
    scheduled: depth("scheduled"),
    dead: depth("dead"),
    oldestWaitingMs: depth("oldestWaitingMs"),
    submitted: measure("submitted"),
    completed: measure("completed"),
    failed: measure("failed"),
    died: measure("died"),
    waitingMs: { p50: measure("wait50"), p95: measure("wait95"), p99: measure("wait99") },
    runningMs: { p50: measure("run50"), p95: measure("run95"), p99: measure("run99") },
  };
}

const MEASURE_NAMES = Object.keys(MEASURES) as Measure[];

export class Series {
  /** Counts of the step in progress. */
  readonly currentTally = new TaskTally();
  /** The last step with any activity. */
  lastStep = 0;
  readonly #columns = Object.fromEntries(
    [...DEPTHS, ...MEASURE_NAMES].map((name) => [name, new Float32Array(STEPS).fill(NaN)]),
  ) as Record<Depth | Measure, Float32Array<ArrayBuffer>>;

  /** Records the counts of a step. An undefined tally means that they are unknown. */
  close(step: number, tally: TaskTally | undefined): void {
    for (const name of MEASURE_NAMES)
      this.#columns[name][step % STEPS] = tally === undefined ? NaN : MEASURES[name](tally);
  }

  /** Records the depths for a step. */
  sample(step: number, depth: TaskDepth): void {
    for (const name of DEPTHS) this.#columns[name][step % STEPS] = depth[name] ?? NaN;
  }

  /** The steps from `from` up to, but excluding, `to`. */
  read(name: string, from: number, to: number): TaskSeries {
    const slots = Array.from({ length: to - from }, (_, offset) => (from + offset) % STEPS);
    const read = (column: Depth | Measure): number[] => {
      const values = this.#columns[column];
      return slots.map((slot) => values[slot] ?? NaN);
    };
    return taskSeries(name, read, read);
  }
}
