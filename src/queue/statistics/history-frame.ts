// The unit of the history: a frame holds one step of every series. Frames add up without loss, so short steps
// can be combined into long ones.
import { HistoryRecord, type TaskSeries } from "../../gen/mesh/v1/statistics.js";
import type { TaskLabels } from "./tally-table.js";
import {
  type TaskDepth,
  type Depth,
  DEPTHS,
  EMPTY_TALLY,
  MEASURES,
  taskSeries,
} from "./task-series.js";
import { TaskTally } from "./task-tally.js";

/** A series is named by one of these prefixes, followed by the name of its queue or type. */
export const SERIES = { all: "*", queue: "q", type: "t" } as const;

/** In the order of HistoryRecord. */
const COUNTS = ["submitted", "completed", "failed", "dead"] as const;

/** One step of one series. */
class Cell {
  readonly tally = new TaskTally();
  readonly peaks: number[] = [];

  sample(depth: TaskDepth): void {
    this.#raisePeaks(DEPTHS.map((name) => Math.round(depth[name] ?? 0)));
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
  const peaks = (name: Depth): number[] => {
    const at = DEPTHS.indexOf(name);
    const isCounted = !series.startsWith(SERIES.type) || name === "pending" || name === "running";
    return frames.map(({ cells }) =>
      isCounted && cells.get(SERIES.all)?.peaks[at] !== undefined
        ? (cells.get(series)?.peaks[at] ?? 0)
        : NaN,
    );
  };
  const tallies = frames.map(
    ({ cells }) => cells.get(series)?.tally ?? (cells.has(SERIES.all) ? EMPTY_TALLY : undefined),
  );
  return taskSeries(series.slice(1), peaks, (name) =>
    tallies.map((tally) => (tally === undefined ? NaN : MEASURES[name](tally))),
  );
}
