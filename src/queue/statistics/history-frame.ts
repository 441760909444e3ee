// The unit of the history: a frame holds one step of every series. Frames add up without loss, so short steps
// can be combined into long ones.
import { HistoryRecord, type Quantiles, type TaskSeries } from "../../gen/mesh/v1/statistics.js";
import type { TaskLabels } from "./tally-table.js";
import type { TaskDepth } from "./task-series.js";
import { TaskTally } from "./task-tally.js";

/** A series is named by one of these prefixes, followed by the name of its queue or type. */
export const SERIES = { all: "*", queue: "q", type: "t" } as const;

/** In the order of HistoryRecord. */
const COUNTS = ["submitted", "completed", "failed", "dead"] as const;
const PEAKS = ["pending", "running", "scheduled", "dead", "oldestWaitingMs"] as const;

/** One step of one series. */
class Cell {
  readonly tally = new TaskTally();
  readonly peaks: number[] = [];

  sample(depth: TaskDepth): void {
    this.#raisePeaks(PEAKS.map((name) => Math.round(depth[name] ?? 0)));
  }

  add({ tally, peaks }: Cell): void {
    this.tally.addAll(tally);
    this.#raisePeaks(peaks);
  }

  addEncoded(bytes: Uint8Array): void {
    const { counts, peaks, waitTimes, runTimes } = HistoryRecord.decode(bytes);
    COUNTS.forEach((name, at) => (this.tally.counts[name] += counts[at] ?? 0));
    this.tally.waitTimes.addBuckets(waitTimes);
    this.tally.runTimes.addBuckets(runTimes);
    this.#raisePeaks(peaks);
  }

  encode(): Buffer {
    const record = {
      counts: COUNTS.map((name) => this.tally.counts[name]),
      peaks: this.peaks,
      waitTimes: this.tally.waitTimes.buckets(),
      runTimes: this.tally.runTimes.buckets(),
    };
    return HistoryRecord.encode(record).finishPooled();
  }

  #raisePeaks(values: readonly number[]): void {
    values.forEach((value, at) => (this.peaks[at] = Math.max(this.peaks[at] ?? 0, value)));
  }
}

export class Frame {
  /** By series. An idle series has no cell. */
  readonly cells = new Map<string, Cell>();
  /** The first and last log entries that it counts, if any. */
  entries: { readonly first: number; readonly last: number } | undefined;

  /** @param atMs a time within the step */
  constructor(readonly atMs: number) {}

  cell(series: string): Cell {
    let cell = this.cells.get(series);
    if (cell === undefined) this.cells.set(series, (cell = new Cell()));
    return cell;
  }

  count({ queue, type }: TaskLabels, tally: TaskTally): void {
    for (const series of [SERIES.all, SERIES.queue + queue, SERIES.type + type])
      this.cell(series).tally.addAll(tally);
  }
}

/** One value per frame. A value is unknown if the series of all tasks lacks it too, and otherwise defaults to 0. */
export function seriesOf(series: string, frames: readonly Frame[]): TaskSeries {
  const counts = (name: (typeof COUNTS)[number]): number[] =>
    frames.map(
      ({ cells }) => cells.get(series)?.tally.counts[name] ?? (cells.has(SERIES.all) ? 0 : NaN),
    );
  const peaks = (name: (typeof PEAKS)[number]): number[] => {
    const at = PEAKS.indexOf(name);
    const isCounted = !series.startsWith(SERIES.type) || name === "pending" || name === "running";
    return frames.map(({ cells }) =>
      isCounted && cells.get(SERIES.all)?.peaks[at] !== undefined
        ? (cells.get(series)?.peaks[at] ?? 0)
        : NaN,
    );
  };
  const quantiles = (times: "waitTimes" | "runTimes"): Quantiles => {
    const at = (q: number): number[] =>
      frames.map(({ cells }) => cells.get(series)?.tally[times].quantileMs(q) ?? NaN);
    return { p50: at(0.5), p95: at(0.95), p99: at(0.99) };
  };
  return {
    name: series.slice(1),
    pending: peaks("pending"),
    running: peaks("running"),
    scheduled: peaks("scheduled"),
    dead: peaks("dead"),
    oldestWaitingMs: peaks("oldestWaitingMs"),
    submitted: counts("submitted"),
    completed: counts("completed"),
    failed: counts("failed"),
    died: counts("dead"),
    waitingMs: quantiles("waitTimes"),
    runningMs: quantiles("runTimes"),
  };
}
