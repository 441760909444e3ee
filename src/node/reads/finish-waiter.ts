// Serves reads that wait for a task to finish. They return as soon as Redis shows the result, which may be long
// after the log has it.
import { setTimeout as sleep } from "node:timers/promises";
import type { Task } from "../../gen/mesh/v1/task.js";
import { QueueError } from "../../contract/errors.js";
import type { AppliedIndexWatch } from "../../queue/redis/apply/applied-index-watch.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { isTerminal } from "../../contract/resources/task.js";
import type { TaskFeed } from "./task-feed.js";

/** The initial and maximum delay of the exponential backoff while Redis is unavailable. */
const INITIAL_RETRY_MS = 50;
const MAX_RETRY_MS = 800;
/**
 * A waiting task is read again after every Settle command. The reads are spaced out by 1 ms for every this many
 * dependencies.
 */
const DEPENDENCIES_PER_DELAY_MS = 20;

export interface FinishWaiterParts {
  readonly machine: Pick<QueueMachine, "appliedIndex" | "table">;
  readonly appliedWatch: Pick<AppliedIndexWatch, "appliedIndex" | "waitFor">;
  readonly feed: Pick<TaskFeed, "watch">;
  /**
   * Reads the task as of at least the entry at `minIndex`. Waits for Redis until shortly after `deadlineMs` on the
   * monotonic clock, or until the signal is aborted.
   * @throws QueueError "not_found", "no_leader", "redis_unavailable"
   */
  readonly find: (
    id: string,
    minIndex: number,
    deadlineMs: number,
    signal: AbortSignal,
  ) => Promise<Task>;
}

export class FinishWaiter {
  readonly #parts: FinishWaiterParts;

  constructor(parts: FinishWaiterParts) {
    this.#parts = parts;
  }

  /**
   * Resolves when the task has finished, at `deadlineMs` on the monotonic clock, or when the signal is aborted.
   *
   * @param minIndex index of an entry that the response must reflect
   * @throws QueueError as `find` does; "redis_unavailable" only after the timeout
   */
  async wait(id: string, minIndex: number, deadlineMs: number, signal: AbortSignal): Promise<Task> {
    const { feed, find } = this.#parts;
    let requiredIndex = minIndex;
    for (;;) {
      // Register before reading the task, so that it cannot finish unnoticed in between.
      const watch = feed.watch(id, Math.max(0, deadlineMs - performance.now()), signal);
      try {
        const isRunning = this.#isRunning(id, requiredIndex);
        const task = isRunning
          ? undefined
          : await this.#readCurrent(id, requiredIndex, deadlineMs, signal);
        if (task !== undefined && isTerminal(task.status)) return task;
        if (task === undefined || task.waitsFor.length === 0) watch.markIndependent();
        const index = await watch.finishIndex;
        if (index === undefined) return await find(id, requiredIndex, deadlineMs, signal);
        requiredIndex = Math.max(requiredIndex, index);
        const delayMs = Math.min(
          (task?.waitsFor.length ?? 0) / DEPENDENCIES_PER_DELAY_MS,
          deadlineMs - performance.now(),
        );
        if (delayMs >= 1) await sleep(delayMs);
      } finally {
        watch.stop();
      }
    }
  }

  /**
   * Whether the task is running according to a log that is not behind Redis. A read could not then show it as
   * finished.
   */
  #isRunning(id: string, minIndex: number): boolean {
    const { machine, appliedWatch } = this.#parts;
    const isBehind = machine.appliedIndex < Math.max(minIndex, appliedWatch.appliedIndex);
    return !isBehind && machine.table.get(id) !== undefined;
  }

  /** Reads the task as of this node's applied index, because the feed reports only later changes. */
  async #readCurrent(
    id: string,
    minIndex: number,
    deadlineMs: number,
    signal: AbortSignal,
  ): Promise<Task> {
    const { machine, appliedWatch } = this.#parts;
    const logIndex = machine.appliedIndex;
    const readIndex = Math.min(logIndex, appliedWatch.appliedIndex);
    const task = await this.#findWithRetry(id, Math.max(minIndex, readIndex), deadlineMs, signal);
    if (isTerminal(task.status) || readIndex === logIndex) return task;
    const isCaughtUp = await appliedWatch.waitFor(logIndex, deadlineMs - performance.now(), signal);
    return isCaughtUp ? this.#findWithRetry(id, logIndex, deadlineMs, signal) : task;
  }

  /** Reads the task, retrying until the deadline while Redis is unavailable. */
  async #findWithRetry(
    id: string,
    minIndex: number,
    deadlineMs: number,
    signal: AbortSignal,
  ): Promise<Task> {
    for (let waitMs = INITIAL_RETRY_MS; ; waitMs = Math.min(2 * waitMs, MAX_RETRY_MS)) {
      try {
        return await this.#parts.find(id, minIndex, deadlineMs, signal);
      } catch (error) {
        const isUnavailable = error instanceof QueueError && error.code === "redis_unavailable";
        if (!isUnavailable || signal.aborted || performance.now() + waitMs > deadlineMs)
          throw error;
      }
      await sleep(waitMs);
    }
  }
}
