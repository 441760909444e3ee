// Finds tasks that are past their deadline and proposes to mark them dead. It checks when a deadline passes,
// and every ten seconds while any exist. Running tasks are checked even while Redis is unavailable. The others
// require Redis.
import type { StoredDeadlines } from "../redis/reader.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { waitUntilMs } from "../log-time/clocks.js";

/** Takes about a millisecond of Redis time per entry. */
const MAX_OVERDUE_PER_ENTRY = 500;
/** Delay before retrying a failed Redis read. */
const RETRY_AFTER_MS = 1_000;
/** Minimum time between checks, because the previous proposal may not be in the table yet. */
const MIN_WAIT_MS = 5;

export interface DeadlinesParts {
  /** Milliseconds since the epoch. */
  readonly now: () => number;
  /** Rejects while Redis is unavailable. */
  readonly stored: (nowMs: number, limit: number) => Promise<StoredDeadlines>;
  readonly running: () => Iterable<RunningTask>;
  /** Resolves with the index of the committed command. */
  readonly propose: (taskIds: string[]) => Promise<number>;
}

export class Deadlines {
  readonly #parts: DeadlinesParts;
  #nextMs = Infinity;
  #timer: NodeJS.Timeout | undefined;
  /**
   * Index of an overdue command that Redis has not applied. Until it has, Redis would return the same tasks.
   */
  #awaited = 0;
  #reached = 0;
  /** Whether deadlines must be reloaded from Redis as soon as it is available. */
  #isBlind = true;
  /** Newest entry that submits a task with a deadline. */
  #submittedAt = 0;
  /** Check again once Redis reaches this index. The last check ran before Redis had all submissions. */
  #lookAgainAt = Infinity;
  #busy = false;
  #stopped = false;

  constructor(parts: DeadlinesParts) {
    this.#parts = parts;
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
  }

  /** Records that the entry at `index` submits a task with the deadline `atMs`. */
  expect(atMs: number, index: number): void {
    this.#submittedAt = Math.max(this.#submittedAt, index);
    if (atMs >= this.#nextMs) return;
    this.#nextMs = atMs;
    this.#arm();
  }

  /** Requests a reload of the deadlines from Redis, for example at the start of a term. */
  refresh(): void {
    this.#isBlind = true;
  }

  /** Records that Redis has applied the log up to `index`. */
  redisReached(index: number): void {
    this.#reached = index;
    if (this.#awaited > 0 && index >= this.#awaited) {
      this.#awaited = 0;
      this.#isBlind = true;
    }
    if (index >= this.#lookAgainAt) this.#isBlind = true;
    if (this.#isBlind && this.#awaited === 0) void this.#look();
  }

  async #look(): Promise<void> {
    if (this.#busy || this.#stopped) return;
    this.#busy = true;
    this.#isBlind = false;
    this.#nextMs = Infinity;
    this.#lookAgainAt = this.#submittedAt > this.#reached ? this.#submittedAt : Infinity;
    const nowMs = this.#parts.now();
    try {
      const stored = await this.#stored(nowMs);
      const overdue = new Set(stored.overdue);
      for (const { assignment } of this.#parts.running()) {
        const { taskId, deadlineAtMs } = assignment;
        if (deadlineAtMs === 0) continue;
        if (deadlineAtMs > nowMs) this.#nextMs = Math.min(this.#nextMs, deadlineAtMs);
        else if (overdue.size < MAX_OVERDUE_PER_ENTRY) overdue.add(taskId);
      }
      this.#nextMs = Math.min(this.#nextMs, stored.nextMs ?? Infinity);
      if (overdue.size > 0 && !this.#hasStopped()) {
        const index = await this.#parts.propose([...overdue]);
        if (index > this.#reached) this.#awaited = index;
        else this.#nextMs = nowMs;
        // The entry was full, so check again immediately.
        if (overdue.size >= MAX_OVERDUE_PER_ENTRY) this.#nextMs = nowMs;
      }
    } catch {
      // The leader is closing. The next leader will check again.
    } finally {
      this.#busy = false;
      this.#arm();
    }
  }

  /**
   * Reads deadlines from Redis. Returns none if Redis is unavailable, so that only running tasks are checked.
   */
  async #stored(nowMs: number): Promise<StoredDeadlines> {
    const nothing = { overdue: [], nextMs: undefined };
    if (this.#awaited > 0) return nothing;
    try {
      return await this.#parts.stored(nowMs, MAX_OVERDUE_PER_ENTRY);
    } catch {
      this.#isBlind = true;
      this.#nextMs = nowMs + RETRY_AFTER_MS;
      return nothing;
    }
  }

  /** Call after each await, because the leader may have closed in the meantime. */
  #hasStopped(): boolean {
    return this.#stopped;
  }

  #arm(): void {
    clearTimeout(this.#timer);
    if (this.#stopped || this.#nextMs === Infinity) return;
    const waitMs = waitUntilMs(this.#nextMs, this.#parts.now(), MIN_WAIT_MS);
    this.#timer = setTimeout(() => void this.#look(), waitMs);
  }
}
