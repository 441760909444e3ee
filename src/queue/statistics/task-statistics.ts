// Task statistics for the last hour, by queue and type. Every node derives them cheaply from the log, in log
// time, so they are the same on all nodes and survive a leader change. A restarted node rebuilds them from as
// much of the log as it has.
import type {
  GetStatisticsRequest,
  GetStatisticsResponse,
  TaskSeries,
} from "../../gen/mesh/v1/statistics.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import { OTHER, type TaskLabels, TallyTable } from "./tally-table.js";
import {
  combinedDepth,
  FINE_STEP_MS,
  Series,
  STEP_MS,
  STEPS,
  type TaskDepth,
  EMPTY_TALLY,
} from "./task-series.js";
import type { TaskTally } from "./task-tally.js";

/** Maximum numbers of queues and types with their own series in memory. */
export const MAX_QUEUES = 50;
const MAX_TYPES = 50;

/** Task counts at one moment. */
export interface TaskDepths {
  readonly all: TaskDepth;
  readonly queues: ReadonlyMap<string, TaskDepth>;
  /** Waiting tasks are not counted by type. */
  readonly runningByType: ReadonlyMap<string, number>;
}

export class TaskStatistics {
  /** Receives every count once. */
  onCollected: ((labels: TaskLabels, tally: TaskTally) => void) | undefined;
  readonly #table: TallyTable;
  readonly #coarse = new LiveWindow(STEP_MS, () => this.collect());
  readonly #fine = new LiveWindow(FINE_STEP_MS, () => this.collect());
  readonly #windows = [this.#coarse, this.#fine];
  /** Whether the table's uncollected counts are from terms in which this node led. */
  #wasLeader = false;

  /** @param labelsOf returns the labels of a task that is not running, if they are still known */
  constructor(labelsOf: (taskId: string) => TaskLabels | undefined) {
    this.#table = new TallyTable(labelsOf);
  }

  /**
   * Counts the changes of an applied entry.
   * @param atMs log time of the newest entry
   * @param wasLeader whether this node proposed it as leader, so that no other node includes it in its totals
   */
  recordApplied(changes: readonly QueueChange[], atMs: number, wasLeader = false): void {
    if (atMs > 0) for (const window of this.#windows) window.advanceTo(atMs);
    if (wasLeader !== this.#wasLeader) {
      this.collect();
      this.#wasLeader = wasLeader;
    }
    this.#table.count(changes, atMs);
  }

  /** Removes the totals and live series of queues, which makes room for others. Their history stays. */
  forgetQueues(names: readonly string[]): void {
    this.collect();
    // A queue of this name shares its label with those beyond the limits.
    for (const name of names.filter((one) => one !== OTHER)) {
      this.#table.forgetQueue(name);
      for (const window of this.#windows) window.forgetQueue(name);
    }
  }

  /** Skips to `atMs` after a snapshot has replaced this node's state. The steps in between are unknown. */
  skipTo(atMs: number): void {
    for (const window of this.#windows) window.skipTo(atMs);
  }

  /** Advances to `nowMs` and records the task counts, if there are any. */
  sample(depths: TaskDepths | undefined, nowMs: number): void {
    for (const window of this.#windows) window.sample(depths, nowMs);
  }

  /** Totals for the terms in which this node led. Summed over all nodes, they count each task once. */
  leaderTotals(): Iterable<TaskLabels & { readonly tally: TaskTally }> {
    this.collect();
    return this.#table.leaderTotals();
  }

  /** Like `leaderTotals`, within the lower limit for histograms. */
  leaderTimes(): Iterable<TaskLabels & { readonly tally: TaskTally }> {
    this.collect();
    return this.#table.leaderTimes();
  }

  /** The finished steps, oldest first. */
  read(request: GetStatisticsRequest): GetStatisticsResponse {
    return this.#windowFor(request).read(request);
  }

  /** Like `read`, but ends with the step in progress. Its values are replaced when it closes. */
  readCurrent(
    request: GetStatisticsRequest,
    depths: TaskDepths | undefined,
    nowMs: number,
  ): GetStatisticsResponse {
    return this.#windowFor(request).readCurrent(request, depths, nowMs);
  }

  #windowFor({ fine }: GetStatisticsRequest): LiveWindow {
    return fine === true ? this.#fine : this.#coarse;
  }

  /** Passes on the counts of the entries that were applied since the last call. */
  collect(): void {
    this.#table.collect(this.#wasLeader, (labels, tally) => {
      for (const window of this.#windows) window.add(labels, tally);
      this.onCollected?.(labels, tally);
    });
  }
}

/** All series at one resolution. */
class LiveWindow {
  readonly #all = new Series();
  readonly #queues = new Map<string, Series>();
  readonly #types = new Map<string, Series>();
  /** The step in progress, counted from the epoch. Undefined until an entry is applied. */
  #step: number | undefined;
  /** The data has no gaps from this step on. */
  #completeFrom = 0;
  readonly #stepMs: number;
  /** Adds the uncollected counts to the step in progress, through `add`. */
  readonly #collect: () => void;

  constructor(stepMs: number, collect: () => void) {
    this.#stepMs = stepMs;
    this.#collect = collect;
  }

  forgetQueue(name: string): void {
    this.#queues.delete(name);
  }

  skipTo(atMs: number): void {
    if (this.#step === undefined) return;
    const step = Math.max(this.#stepOf(atMs), this.#step);
    this.#collect();
    for (const series of this.#allSeries()) {
      for (const missed of lastSteps(this.#step, step)) series.close(missed, undefined);
      series.currentTally.clear();
    }
    this.#step = step;
    this.#completeFrom = step;
  }

  sample(depths: TaskDepths | undefined, nowMs: number): void {
    if (this.#step === undefined) return;
    this.advanceTo(nowMs);
    if (depths !== undefined) this.#recordDepths(depths, this.#step);
  }

  #recordDepths(depths: TaskDepths, step: number): void {
    this.#all.sample(step, depths.all);
    const sums = new Map<Series, TaskDepth>();
    for (const [name, depth] of depths.queues) {
      const { pending = 0, running = 0, scheduled = 0 } = depth;
      const isIdle = pending + running + scheduled === 0;
      const series = isIdle
        ? (this.#queues.get(name) ?? this.#queues.get(OTHER))
        : this.#track(this.#queues, name, MAX_QUEUES);
      if (series !== undefined) sums.set(series, combinedDepth(depth, sums.get(series)));
    }
    for (const [series, sum] of sums) series.sample(step, sum);
    const running = new Map<string, number>();
    for (const [type, count] of depths.runningByType) {
      const name = this.#types.has(type) ? type : OTHER;
      running.set(name, (running.get(name) ?? 0) + count);
    }
    for (const [name, series] of this.#types) {
      series.sample(step, { running: running.get(name) ?? 0 });
    }
  }

  read(request: GetStatisticsRequest): GetStatisticsResponse {
    return this.#readUpTo(this.#step ?? 0, request);
  }

  readCurrent(
    request: GetStatisticsRequest,
    depths: TaskDepths | undefined,
    nowMs: number,
  ): GetStatisticsResponse {
    const step = this.#step;
    if (step === undefined) return this.read(request);
    this.#collect();
    if (depths !== undefined) this.#recordDepths(depths, step);
    for (const series of this.#allSeries()) series.close(step, series.currentTally);
    return {
      ...this.#readUpTo(step + 1, request),
      currentMs: Math.max(0, Math.round(nowMs - step * this.#stepMs)),
    };
  }

  #readUpTo(to: number, { windowMs, queue, type }: GetStatisticsRequest): GetStatisticsResponse {
    const steps = windowMs === 0 ? STEPS - 1 : Math.ceil(windowMs / this.#stepMs);
    const from = Math.max(0, to - Math.min(steps, STEPS - 1));
    const select = (
      seriesByName: Map<string, Series>,
      selectedName: string,
      otherFilter: string,
    ): TaskSeries[] =>
      [...seriesByName]
        .filter(([name]) => (selectedName === "" ? otherFilter === "" : name === selectedName))
        .map(([name, series]) => series.read(name, from, to));
    return {
      stepMs: this.#stepMs,
      fromMs: from * this.#stepMs,
      all: this.#all.read("", from, to),
      queues: select(this.#queues, queue, type),
      types: select(this.#types, type, queue),
    };
  }

  /** Closes the steps before that of `atMs`. */
  advanceTo(atMs: number): void {
    const step = this.#stepOf(atMs);
    const previous = this.#step;
    if (previous === undefined) {
      this.#step = step;
      this.#completeFrom = step;
    }
    if (previous === undefined || step <= previous) return;
    this.#collect();
    for (const series of this.#allSeries()) {
      series.close(previous, series.currentTally);
      series.currentTally.clear();
      // Nothing was committed in between.
      for (const idleStep of lastSteps(previous + 1, step)) series.close(idleStep, EMPTY_TALLY);
      for (const next of lastSteps(previous + 1, step + 1)) series.sample(next, {});
    }
    this.#step = step;
    for (const seriesByName of [this.#queues, this.#types]) {
      for (const [name, { lastStep }] of seriesByName)
        if (lastStep <= step - STEPS) seriesByName.delete(name);
    }
  }

  add({ queue, type }: TaskLabels, tally: TaskTally): void {
    this.#all.currentTally.addAll(tally);
    this.#track(this.#queues, queue, MAX_QUEUES).currentTally.addAll(tally);
    this.#track(this.#types, type, MAX_TYPES).currentTally.addAll(tally);
  }

  #stepOf(atMs: number): number {
    return Math.floor(atMs / this.#stepMs);
  }

  #track(seriesByName: Map<string, Series>, name: string, maxSize: number): Series {
    const step = this.#step ?? 0;
    const label = seriesByName.has(name) || seriesByName.size < maxSize ? name : OTHER;
    let series = seriesByName.get(label);
    if (series === undefined) {
      series = new Series();
      // The new series had no activity in the earlier steps.
      for (const idleStep of lastSteps(this.#completeFrom, step))
        series.close(idleStep, EMPTY_TALLY);
      seriesByName.set(label, series);
    }
    series.lastStep = step;
    return series;
  }

  *#allSeries(): Iterable<Series> {
    yield this.#all;
    yield* this.#queues.values();
    yield* this.#types.values();
  }
}

/** The steps from `from` up to, but excluding, `to`, limited to those that the ring buffer holds. */
function* lastSteps(from: number, to: number): Iterable<number> {
  for (let step = Math.max(from, to - STEPS); step < to; step += 1) yield step;
}
