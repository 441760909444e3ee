// Counts task transitions by queue and type. Clients choose both names, so names beyond a limit are counted as
// `other`. Counting a task costs one lookup and a few additions, and readers collect the totals.
import { AttemptOutcome, TaskStatus } from "../../gen/mesh/v1/task.js";
import { type QueueChange, attemptStartedBy } from "../../contract/worker-protocol.js";
import { TaskTally } from "./task-tally.js";

/** The label for all names beyond a limit. */
export const OTHER = "other";
/** Maximum number of queues that are counted separately. */
export const MAX_COUNTED_QUEUES = 2_000;
/** Maximum number of queue and type pairs. Further types are counted as `other`. */
const MAX_ROWS = 4_000;
/** Maximum number of pairs with their own histogram metrics, which take 30 series each. */
const MAX_TIMED_ROWS = 200;
/** A row that has been idle for this long can be evicted. */
const IDLE_MS = 3_600_000;
/** Minimum interval between scans for idle rows. */
const SWEEP_INTERVAL_MS = 10_000;

export interface TaskLabels {
  readonly queue: string;
  readonly type: string;
}

interface Row extends TaskLabels {
  /** Counts since the last collection. */
  readonly recent: TaskTally;
  /** Collected totals for the terms in which this node led. */
  readonly leaderTotals: TaskTally;
  /** Log time of the latest count. */
  atMs: number;
}

export class TallyTable {
  readonly #labelsOf: (taskId: string) => TaskLabels | undefined;
  readonly #rows = new Map<string, Map<string, Row>>();
  readonly #timedRows = new Set<Row>();
  /** The leader totals of all rows that are not in `#timedRows`. */
  readonly #untimedTotals = new TaskTally();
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
   * Passes the counts since the last collection to `onTally`, and resets them.
   * @param wasLeader whether they are from a term in which this node led, and so add to its totals
   */
  collect(wasLeader: boolean, onTally: (labels: TaskLabels, tally: TaskTally) => void): void {
    for (const row of this.#allRows()) {
      if (row.recent.isEmpty) continue;
      onTally(row, row.recent);
      if (wasLeader) row.leaderTotals.addAll(row.recent);
      if (wasLeader && !this.#timedRows.has(row)) this.#untimedTotals.addAll(row.recent);
      row.recent.clear();
    }
  }

  /** This node's totals. All are 0 if it has never led. */
  *leaderTotals(): Iterable<TaskLabels & { readonly tally: TaskTally }> {
    for (const { queue, type, leaderTotals } of this.#allRows())
      yield { queue, type, tally: leaderTotals };
  }

  /** Like `leaderTotals`, within the lower limit for histograms. */
  *leaderTimes(): Iterable<TaskLabels & { readonly tally: TaskTally }> {
    for (const { queue, type, leaderTotals } of this.#timedRows)
      yield { queue, type, tally: leaderTotals };
    if (!this.#untimedTotals.isEmpty)
      yield { queue: OTHER, type: OTHER, tally: this.#untimedTotals };
  }

  /** Call `collect` first, or the queue's latest counts are lost. */
  forgetQueue(queue: string): void {
    for (const row of this.#rows.get(queue)?.values() ?? []) this.#removeRow(row);
  }

  #count(change: QueueChange): void {
    const started = attemptStartedBy(change);
    if (started !== undefined) {
      const { counts, waitTimes } = this.#tallyOf(started.assignment);
      const atMs = change.kind === "finished" ? change.finish.startedAtMs : started.assignedAtMs;
      counts.started += 1;
      waitTimes.add(atMs - started.assignment.runAtMs);
    }
    switch (change.kind) {
      case "submitted":
        this.#tallyOf(change.task).counts.submitted += 1;
        break;
      case "finished":
        this.#countFinish(change);
        break;
      case "released": {
        const { counts } = this.#tallyOf(change.running.assignment);
        if (change.release.reason === AttemptOutcome.LOST) counts.lost += 1;
        else if (change.release.reason === AttemptOutcome.LAPSED) counts.lapsed += 1;
        break;
      }
      case "overdue": {
        const labels = change.running?.assignment ?? this.#labelsOf(change.taskId);
        this.#tallyOf(labels ?? { queue: OTHER, type: OTHER }).counts.dead += 1;
        break;
      }
      case "assigned":
      case "cancelled":
      case "retried":
      case "settled":
        break;
    }
  }

  #countFinish({ running, finish }: Extract<QueueChange, { readonly kind: "finished" }>): void {
    const tally = this.#tallyOf(running.assignment);
    tally.runTimes.add(finish.finishedAtMs - finish.startedAtMs);
    if (finish.outcome?.$case === "completed") {
      tally.counts.completed += 1;
      return;
    }
    tally.counts.failed += 1;
    if (finish.outcome?.$case === "retry") tally.counts.retried += 1;
    // The failure that started a rollback has already counted as the task's death.
    else if (running.assignment.rollbackStatus !== TaskStatus.DEAD) tally.counts.dead += 1;
  }

  #tallyOf(labels: TaskLabels): TaskTally {
    const row = this.#rows.get(labels.queue)?.get(labels.type) ?? this.#addRow(labels);
    row.atMs = this.#atMs;
    return row.recent;
  }

  /** The row for a queue or type that is new or beyond the limit. */
  #addRow(labels: TaskLabels): Row {
    if (this.#size >= MAX_TIMED_ROWS) this.#evictIdle();
    const hasOwnLabel = this.#rows.has(labels.queue) || this.#rows.size < MAX_COUNTED_QUEUES;
    const queue = hasOwnLabel ? labels.queue : OTHER;
    const rowsByType = this.#rows.get(queue) ?? new Map<string, Row>();
    this.#rows.set(queue, rowsByType);
    const type = this.#size < MAX_ROWS ? labels.type : OTHER;
    const known = rowsByType.get(type);
    if (known !== undefined) return known;
    const row = {
      queue,
      type,
      recent: new TaskTally(),
      leaderTotals: new TaskTally(),
      atMs: this.#atMs,
    };
    rowsByType.set(type, row);
    if (this.#timedRows.size < MAX_TIMED_ROWS && (queue !== OTHER || type !== OTHER))
      this.#timedRows.add(row);
    this.#size += 1;
    return row;
  }

  #evictIdle(): void {
    // Throttled, because every task of an unknown queue gets here while the table is full.
    if (this.#atMs < this.#nextSweepMs) return;
    this.#nextSweepMs = this.#atMs + SWEEP_INTERVAL_MS;
    for (const row of this.#allRows())
      if (row.atMs <= this.#atMs - IDLE_MS && row.recent.isEmpty) this.#removeRow(row);
  }

  #removeRow(row: Row): void {
    const rowsByType = this.#rows.get(row.queue);
    rowsByType?.delete(row.type);
    if (rowsByType?.size === 0) this.#rows.delete(row.queue);
    this.#timedRows.delete(row);
    this.#size -= 1;
  }

  *#allRows(): Iterable<Row> {
    for (const rowsByType of this.#rows.values()) yield* rowsByType.values();
  }
}
