// Finds tasks that are past their deadline and proposes to mark them dead. It checks when a deadline passes,
// and every ten seconds while any exist. Running tasks are checked even while Redis is unavailable. The others
// require Redis.
import type { StoredDeadlines } from "../../redis/reader.js";
import type { RunningTask } from "../../../contract/worker-protocol.js";
import { timerDelayMs } from "../../log-time/clocks.js";
import { deadlineAtMs } from "../../state/definition-rules.js";
import type { ProposedTasks } from "../scheduler/entry-proposer.js";

/** An entry of this size takes about a millisecond of Redis time. */
const MAX_OVERDUE_PER_ENTRY = 500;
/** Delay before retrying a failed Redis read. */
const RETRY_AFTER_MS = 1_000;
/** Minimum time between checks, because the previous proposal may not be in the table yet. */
const MIN_WAIT_MS = 5;

export interface DeadlineMonitorParts {
  /** Milliseconds since the epoch. */
  readonly now: () => number;
  /** Rejects while Redis is unavailable or behind `redisIndex`. */
  readonly readStoredDeadlines: (
    nowMs: number,
    limit: number,
    redisIndex: number,
  ) => Promise<StoredDeadlines>;
  readonly runningTasks: () => Iterable<RunningTask>;
  /** Resolves with the index of the committed command. */
  readonly propose: (taskIds: string[]) => Promise<number>;
}

export class DeadlineMonitor {
  readonly #parts: DeadlineMonitorParts;
  #nextCheckAtMs = Infinity;
  #timer: NodeJS.Timeout | undefined;
  /**
   * Index of an overdue command that Redis has not applied. Until it has, Redis would return the same tasks.
   */
  #proposedIndex = 0;
  #redisIndex = 0;
  /** Whether deadlines must be reloaded from Redis as soon as it is available. */
  #needsReload = true;
  /** Index of the newest entry that submits a task with a deadline. */
  #lastSubmitIndex = 0;
  /**
   * The Redis index at which to check again, if the last check ran before Redis had applied all submissions.
   */
  #recheckAtIndex = Infinity;
  #isChecking = false;
  #stopped = false;

  constructor(parts: DeadlineMonitorParts) {
    this.#parts = parts;
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
  }

  /** Records the deadlines of the tasks that an entry submits. */
  trackEntry({ tasks, index }: ProposedTasks): void {
    for (const task of tasks) if (task.deadlineMs > 0) this.track(deadlineAtMs(task), index);
  }

  /** Records a deadline that Redis has once it has applied the entry at `index`. */
  track(atMs: number, index: number): void {
    this.#lastSubmitIndex = Math.max(this.#lastSubmitIndex, index);
    if (atMs >= this.#nextCheckAtMs) return;
    this.#nextCheckAtMs = atMs;
    this.#arm();
  }

  /** Reloads the deadlines from Redis, for example at the start of a term. */
  refresh(): void {
    this.#needsReload = true;
    this.#reloadIfNeeded();
  }

  /** Records that Redis has applied the log up to `index`. */
  redisReached(index: number): void {
    this.#redisIndex = index;
    if (this.#proposedIndex > 0 && index >= this.#proposedIndex) {
      this.#proposedIndex = 0;
      this.#needsReload = true;
    }
    if (index >= this.#recheckAtIndex) this.#needsReload = true;
    this.#reloadIfNeeded();
  }

  /** An idle mesh applies no further entry, so a reload must not wait for one. */
  #reloadIfNeeded(): void {
    if (!this.#needsReload || this.#proposedIndex > 0) return;
    if (this.#isChecking) this.#nextCheckAtMs = this.#parts.now();
    else void this.#check();
  }

  async #check(): Promise<void> {
    if (this.#isChecking || this.#stopped) return;
    this.#isChecking = true;
    this.#needsReload = false;
    this.#nextCheckAtMs = Infinity;
    this.#recheckAtIndex =
      this.#lastSubmitIndex > this.#redisIndex ? this.#lastSubmitIndex : Infinity;
    const nowMs = this.#parts.now();
    try {
      const stored = await this.#readStored(nowMs);
      const overdue = new Set(stored.overdue);
      for (const { assignment } of this.#parts.runningTasks()) {
        const { taskId, deadlineAtMs: atMs } = assignment;
        if (atMs === 0) continue;
        if (atMs > nowMs) this.#nextCheckAtMs = Math.min(this.#nextCheckAtMs, atMs);
        else if (overdue.size < MAX_OVERDUE_PER_ENTRY) overdue.add(taskId);
      }
      this.#nextCheckAtMs = Math.min(this.#nextCheckAtMs, stored.nextMs ?? Infinity);
      if (overdue.size > 0 && !this.#hasStopped()) {
        const index = await this.#parts.propose([...overdue]);
        if (index > this.#redisIndex) this.#proposedIndex = index;
        else this.#nextCheckAtMs = nowMs;
        // The entry was full, so check again immediately.
        if (overdue.size >= MAX_OVERDUE_PER_ENTRY) this.#nextCheckAtMs = nowMs;
      }
    } catch {
      // The leader is closing. The next leader will check again.
    } finally {
      this.#isChecking = false;
      this.#arm();
    }
  }

  /**
   * Reads deadlines from Redis. Returns none if Redis is unavailable, so that only running tasks are checked.
   */
  async #readStored(nowMs: number): Promise<StoredDeadlines> {
    const noDeadlines = { overdue: [], nextMs: undefined };
    if (this.#proposedIndex > 0) return noDeadlines;
    try {
      return await this.#parts.readStoredDeadlines(nowMs, MAX_OVERDUE_PER_ENTRY, this.#redisIndex);
    } catch {
      this.#needsReload = true;
      this.#nextCheckAtMs = nowMs + RETRY_AFTER_MS;
      return noDeadlines;
    }
  }

  /** Call after each await, because the leader may have closed in the meantime. */
  #hasStopped(): boolean {
    return this.#stopped;
  }

  #arm(): void {
    clearTimeout(this.#timer);
    if (this.#stopped || this.#nextCheckAtMs === Infinity) return;
    const waitMs = timerDelayMs(this.#nextCheckAtMs, this.#parts.now(), MIN_WAIT_MS);
    this.#timer = setTimeout(() => void this.#check(), waitMs);
  }
}
