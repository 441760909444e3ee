// Counts task transitions by queue and type. Clients choose both names, so names beyond a limit are counted as
// `other`. Counting a task costs one lookup and a few additions, and readers collect the totals.
import { AttemptOutcome } from "../../gen/mesh/v1/task.js";
import { type QueueChange, startedBy } from "../../contract/worker-protocol.js";
import { TaskTally } from "./task-tally.js";

/** The label for all names beyond a limit. */
export const OTHER = "other";
/** Maximum number of queues that are counted separately. */
export const MAX_QUEUES = 50;
/** Maximum number of queue and type pairs. Further types are counted as `other`. */
const MAX_ROWS = 200;
/** A row that has been idle for this long can be evicted. */
const IDLE_MS = 3_600_000;
/** Minimum interval between scans for idle rows. */
const SWEEP_MS = 10_000;

export interface TaskLabels {
  readonly queue: string;
  readonly type: string;
}

interface Row extends TaskLabels {
  /** Counts since the last collection. */
  readonly recent: TaskTally;
  /** Collected totals for the terms in which this node led. */
  readonly led: TaskTally;
  /** Log time of the latest count. */
  atMs: number;
}

export class TallyTable {
  readonly #labelsOf: (taskId: string) => TaskLabels | undefined;
  readonly #rows = new Map<string, Map<string, Row>>();
  #size = 0;
  #atMs = 0;
  #nextSweepMs = 0;

  /** @param labelsOf returns the labels of a task that is not running, if they are still known */
  constructor(labelsOf: (taskId: string) => TaskLabels | undefined) {
    this.#labelsOf = labelsOf;
  }

  /** @param atMs log time of the entry that made the changes */
  count(changes: readonly QueueChange[], atMs: number): void {
    this.#atMs = atMs;
    for (const change of changes) this.#count(change);
  }

  /**
   * Passes the counts since the last collection to `take`, and resets them.
   * @param isOwn whether they are from a term in which this node led, and so add to its totals
   */
  collect(isOwn: boolean, take: (labels: TaskLabels, tally: TaskTally) => void): void {
    for (const row of this.#all()) {
      if (row.recent.isEmpty) continue;
      take(row, row.recent);
      if (isOwn) row.led.addAll(row.recent);
      row.recent.clear();
    }
  }

  /** This node's totals. All are 0 if it has never led. */
  *led(): Iterable<TaskLabels & { readonly tally: TaskTally }> {
    for (const { queue, type, led } of this.#all()) yield { queue, type, tally: led };
  }

  #count(change: QueueChange): void {
    const started = startedBy(change);
    if (started !== undefined) {
      const { counts, waiting } = this.#of(started.assignment);
      const atMs = change.kind === "finished" ? change.finish.startedAtMs : started.assignedAtMs;
      counts.started += 1;
      waiting.add(atMs - started.assignment.runAtMs);
    }
    switch (change.kind) {
      case "submitted":
        this.#of(change.task).counts.submitted += 1;
        break;
      case "finished":
        this.#countEnd(change);
        break;
      case "released": {
        const { counts } = this.#of(change.running.assignment);
        if (change.release.reason === AttemptOutcome.LOST) counts.lost += 1;
        else if (change.release.reason === AttemptOutcome.LAPSED) counts.lapsed += 1;
        break;
      }
      case "overdue": {
        const labels = change.running?.assignment ?? this.#labelsOf(change.taskId);
        this.#of(labels ?? { queue: OTHER, type: OTHER }).counts.dead += 1;
        break;
      }
      case "assigned":
      case "cancelled":
      case "retried":
      case "settled":
        break;
    }
  }

  #countEnd({ running, finish }: Extract<QueueChange, { readonly kind: "finished" }>): void {
    const tally = this.#of(running.assignment);
    tally.running.add(finish.finishedAtMs - finish.startedAtMs);
    if (finish.outcome?.$case === "completed") {
      tally.counts.completed += 1;
      return;
    }
    tally.counts.failed += 1;
    tally.counts[finish.outcome?.$case === "retry" ? "retried" : "dead"] += 1;
  }

  #of(labels: TaskLabels): TaskTally {
    const row = this.#rows.get(labels.queue)?.get(labels.type) ?? this.#rowOf(labels);
    row.atMs = this.#atMs;
    return row.recent;
  }

  /** The row for a queue or type that is new or beyond the limit. */
  #rowOf(labels: TaskLabels): Row {
    if (this.#rows.size >= MAX_QUEUES || this.#size >= MAX_ROWS) this.#forgetIdle();
    const isKnown = this.#rows.has(labels.queue) || this.#rows.size < MAX_QUEUES;
    const queue = isKnown ? labels.queue : OTHER;
    const ofQueue = this.#rows.get(queue) ?? new Map<string, Row>();
    this.#rows.set(queue, ofQueue);
    const type = this.#size < MAX_ROWS ? labels.type : OTHER;
    const known = ofQueue.get(type);
    if (known !== undefined) return known;
    const row = { queue, type, recent: new TaskTally(), led: new TaskTally(), atMs: this.#atMs };
    ofQueue.set(type, row);
    this.#size += 1;
    return row;
  }

  #forgetIdle(): void {
    // Throttled, because every task of an unknown queue gets here while the table is full.
    if (this.#atMs < this.#nextSweepMs) return;
    this.#nextSweepMs = this.#atMs + SWEEP_MS;
    for (const [queue, ofQueue] of this.#rows) {
      for (const [type, { atMs, recent }] of ofQueue) {
        if (atMs > this.#atMs - IDLE_MS || !recent.isEmpty) continue;
        ofQueue.delete(type);
        this.#size -= 1;
      }
      if (ofQueue.size === 0) this.#rows.delete(queue);
    }
  }

  *#all(): Iterable<Row> {
    for (const ofQueue of this.#rows.values()) yield* ofQueue.values();
  }
}
