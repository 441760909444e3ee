// Task statistics for the last hour, by queue and type. Every node derives them cheaply from the log, in log
// time, so they are the same on all nodes and survive a leader change. A restarted node rebuilds them from as
// much of the log as it has.
import type {
  GetStatisticsRequest,
  GetStatisticsResponse,
  TaskSeries,
} from "../../gen/mesh/v1/statistics.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import { MAX_QUEUES, OTHER, type TaskLabels, TallyTable } from "./tally-table.js";
import { FINE_STEP_MS, Series, STEP_MS, STEPS, type TaskDepth } from "./task-series.js";
import { TaskTally } from "./task-tally.js";

/** Maximum number of types with their own series. */
const MAX_TYPES = 50;

/** Task counts at one moment. */
export interface TaskDepths {
  readonly all: TaskDepth;
  readonly queues: ReadonlyMap<string, TaskDepth>;
  /** Waiting tasks are not counted by type. */
  readonly runningByType: ReadonlyMap<string, number>;
}

interface Kept {
  readonly series: Series;
  /** Counts of the step in progress. */
  readonly open: TaskTally;
  /** The last step with any activity. */
  lastStep: number;
}

const NOTHING = new TaskTally();

export class TaskStatistics {
  readonly #table: TallyTable;
  readonly #coarse = new History(STEP_MS, () => this.#collect());
  readonly #fine = new History(FINE_STEP_MS, () => this.#collect());
  readonly #histories = [this.#coarse, this.#fine];
  /** Whether the table's uncollected counts are from terms in which this node led. */
  #isOwn = false;

  /** @param labelsOf returns the labels of a task that is not running, if they are still known */
  constructor(labelsOf: (taskId: string) => TaskLabels | undefined) {
    this.#table = new TallyTable(labelsOf);
  }

  /**
   * Counts the changes of an applied entry.
   * @param atMs log time of the newest entry
   * @param isOwn whether this node proposed it as leader, so that no other node includes it in its totals
   */
  applied(changes: readonly QueueChange[], atMs: number, isOwn = false): void {
    if (atMs > 0) for (const history of this.#histories) history.advanceTo(atMs);
    if (isOwn !== this.#isOwn) {
      this.#collect();
      this.#isOwn = isOwn;
    }
    this.#table.count(changes, atMs);
  }

  /** Skips to `atMs` after a snapshot has replaced this node's state. The steps in between are unknown. */
  skippedTo(atMs: number): void {
    for (const history of this.#histories) history.skippedTo(atMs);
  }

  /** Advances to `nowMs` and records the task counts, if there are any. */
  sample(depths: TaskDepths | undefined, nowMs: number): void {
    for (const history of this.#histories) history.sample(depths, nowMs);
  }

  /** Whether the queue has its own series. */
  hasQueue(name: string): boolean {
    return this.#coarse.hasQueue(name);
  }

  /** Totals for the terms in which this node led. Summed over all nodes, they count each task once. */
  led(): Iterable<TaskLabels & { readonly tally: TaskTally }> {
    this.#collect();
    return this.#table.led();
  }

  /** The finished steps, oldest first. */
  read(request: GetStatisticsRequest): GetStatisticsResponse {
    return this.#historyFor(request).read(request);
  }

  /** Like `read`, but ends with the step in progress. Its values are replaced when it closes. */
  readCurrent(
    request: GetStatisticsRequest,
    depths: TaskDepths | undefined,
    nowMs: number,
  ): GetStatisticsResponse {
    return this.#historyFor(request).readCurrent(request, depths, nowMs);
  }

  #historyFor({ fine }: GetStatisticsRequest): History {
    return fine === true ? this.#fine : this.#coarse;
  }

  #collect(): void {
    this.#table.collect(this.#isOwn, (labels, tally) => {
      for (const history of this.#histories) history.add(labels, tally);
    });
  }
}

/** All series at one resolution. */
class History {
  readonly #all: Kept = { series: new Series(), open: new TaskTally(), lastStep: 0 };
  readonly #queues = new Map<string, Kept>();
  readonly #types = new Map<string, Kept>();
  /** The step in progress, counted from the epoch. Undefined until an entry is applied. */
  #step: number | undefined;
  /** The data has no gaps from this step on. */
  #wholeFrom = 0;
  readonly #stepMs: number;
  /** Brings the open step up to date, through `add`. */
  readonly #collect: () => void;

  constructor(stepMs: number, collect: () => void) {
    this.#stepMs = stepMs;
    this.#collect = collect;
  }

  advanceTo(atMs: number): void {
    this.#reach(this.#stepOf(atMs));
  }

  skippedTo(atMs: number): void {
    if (this.#step === undefined) return;
    const step = Math.max(this.#stepOf(atMs), this.#step);
    this.#collect();
    for (const kept of this.#kept()) {
      for (const missed of lastSteps(this.#step, step)) kept.series.close(missed, undefined);
      kept.open.clear();
    }
    this.#step = step;
    this.#wholeFrom = step;
  }

  sample(depths: TaskDepths | undefined, nowMs: number): void {
    if (this.#step === undefined) return;
    this.#reach(this.#stepOf(nowMs));
    if (depths !== undefined) this.#record(depths, this.#step);
  }

  #record(depths: TaskDepths, step: number): void {
    this.#all.series.sample(step, depths.all);
    for (const [name, depth] of depths.queues) {
      const { pending = 0, running = 0, scheduled = 0 } = depth;
      const isIdle = pending + running + scheduled === 0;
      const kept = isIdle ? this.#queues.get(name) : this.#keptOf(this.#queues, name, MAX_QUEUES);
      kept?.series.sample(step, depth);
    }
    const running = new Map<string, number>();
    for (const [type, count] of depths.runningByType) {
      const name = this.#types.has(type) ? type : OTHER;
      running.set(name, (running.get(name) ?? 0) + count);
    }
    for (const [name, { series }] of this.#types) {
      series.sample(step, { running: running.get(name) ?? 0 });
    }
  }

  hasQueue(name: string): boolean {
    return this.#queues.has(name);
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
    if (depths !== undefined) this.#record(depths, step);
    for (const { series, open } of this.#kept()) series.close(step, open);
    return {
      ...this.#readUpTo(step + 1, request),
      currentMs: Math.max(0, Math.round(nowMs - step * this.#stepMs)),
    };
  }

  #readUpTo(to: number, { windowMs, queue, type }: GetStatisticsRequest): GetStatisticsResponse {
    const steps = windowMs === 0 ? STEPS - 1 : Math.ceil(windowMs / this.#stepMs);
    const from = Math.max(0, to - Math.min(steps, STEPS - 1));
    const select = (all: Map<string, Kept>, only: string, others: string): TaskSeries[] =>
      [...all]
        .filter(([name]) => (only === "" ? others === "" : name === only))
        .map(([name, { series }]) => series.read(name, from, to));
    return {
      stepMs: this.#stepMs,
      fromMs: from * this.#stepMs,
      all: this.#all.series.read("", from, to),
      queues: select(this.#queues, queue, type),
      types: select(this.#types, type, queue),
    };
  }

  /** Closes the steps before this one. */
  #reach(step: number): void {
    const before = this.#step;
    if (before === undefined) {
      this.#step = step;
      this.#wholeFrom = step;
    }
    if (before === undefined || step <= before) return;
    this.#collect();
    for (const kept of this.#kept()) {
      kept.series.close(before, kept.open);
      kept.open.clear();
      // Nothing was committed in between.
      for (const quiet of lastSteps(before + 1, step)) kept.series.close(quiet, NOTHING);
      for (const next of lastSteps(before + 1, step + 1)) kept.series.sample(next, {});
    }
    this.#step = step;
    for (const all of [this.#queues, this.#types]) {
      for (const [name, { lastStep }] of all) if (lastStep <= step - STEPS) all.delete(name);
    }
  }

  add({ queue, type }: TaskLabels, tally: TaskTally): void {
    this.#all.open.addAll(tally);
    this.#keptOf(this.#queues, queue, MAX_QUEUES).open.addAll(tally);
    this.#keptOf(this.#types, type, MAX_TYPES).open.addAll(tally);
  }

  #stepOf(atMs: number): number {
    return Math.floor(atMs / this.#stepMs);
  }

  #keptOf(all: Map<string, Kept>, name: string, most: number): Kept {
    const step = this.#step ?? 0;
    const own = all.has(name) || all.size < most ? name : OTHER;
    let kept = all.get(own);
    if (kept === undefined) {
      kept = { series: new Series(), open: new TaskTally(), lastStep: step };
      // The new series had no activity in the earlier steps.
      for (const quiet of lastSteps(this.#wholeFrom, step)) kept.series.close(quiet, NOTHING);
      all.set(own, kept);
    }
    kept.lastStep = step;
    return kept;
  }

  *#kept(): Iterable<Kept> {
    yield this.#all;
    yield* this.#queues.values();
    yield* this.#types.values();
  }
}

/** The steps from `from` up to, but excluding, `to`, limited to those that the ring buffer holds. */
function* lastSteps(from: number, to: number): Iterable<number> {
  for (let step = Math.max(from, to - STEPS); step < to; step += 1) yield step;
}
