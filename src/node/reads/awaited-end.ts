// Serves reads that wait for a task to finish. They return as soon as Redis shows the result, which may be long
// after the log has it.
import { setTimeout as sleep } from "node:timers/promises";
import type { Task } from "../../gen/mesh/v1/task.js";
import { QueueError } from "../../contract/errors.js";
import type { AppliedIndexWatch } from "../../queue/redis/apply/applied-watch.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import { isEnd } from "../../queue/task/attempt-ending.js";
import type { TaskFeed } from "./task-feed.js";

/** The initial and maximum delay of the exponential backoff while Redis is unavailable. */
const AWAY_RETRY_MS = 50;
const MAX_AWAY_RETRY_MS = 800;
/**
 * A waiting task is read again after every Settle command. The reads are spaced out by 1 ms for every this many
 * dependencies.
 */
const WAITS_PER_PAUSE_MS = 20;

export interface AwaitedEndParts {
  readonly machine: Pick<QueueMachine, "appliedIndex" | "table">;
  readonly appliedWatch: Pick<AppliedIndexWatch, "applied" | "waitFor">;
  readonly feed: Pick<TaskFeed, "watch">;
  /**
   * Reads the task as of at least the entry at `shows`. Waits for Redis until shortly after `untilMs` on the
   * monotonic clock, or until the signal is aborted.
   * @throws QueueError "not_found", "no_leader", "redis_unavailable"
   */
  readonly find: (id: string, shows: number, untilMs: number, signal: AbortSignal) => Promise<Task>;
}

export class AwaitedEnd {
  readonly #parts: AwaitedEndParts;

  constructor(parts: AwaitedEndParts) {
    this.#parts = parts;
  }

  /**
   * Resolves when the task has finished, at `untilMs` on the monotonic clock, or when the signal is aborted.
   *
   * @param shows index of an entry that the response must reflect
   * @throws QueueError as `find` does; "redis_unavailable" only after the timeout
   */
  async of(id: string, shows: number, untilMs: number, signal: AbortSignal): Promise<Task> {
    const { feed, find } = this.#parts;
    let atLeast = shows;
    for (;;) {
      // Register before reading the task, so that it cannot finish unnoticed in between.
      const watch = feed.watch(id, Math.max(0, untilMs - performance.now()), signal);
      try {
        const runs = this.#runs(id, atLeast);
        const task = runs ? undefined : await this.#shown(id, atLeast, untilMs, signal);
        if (task !== undefined && isEnd(task.status)) return task;
        if (task === undefined || task.waitsFor.length === 0) watch.dependsOnNone();
        const index = await watch.ended;
        if (index === undefined) return await find(id, atLeast, untilMs, signal);
        atLeast = Math.max(atLeast, index);
        const pauseMs = Math.min(
          (task?.waitsFor.length ?? 0) / WAITS_PER_PAUSE_MS,
          untilMs - performance.now(),
        );
        if (pauseMs >= 1) await sleep(pauseMs);
      } finally {
        watch.stop();
      }
    }
  }

  /**
   * Whether the task is running according to a log that is not behind Redis. A read could not then show it as
   * finished.
   */
  #runs(id: string, shows: number): boolean {
    const { machine, appliedWatch } = this.#parts;
    const isBehind = machine.appliedIndex < Math.max(shows, appliedWatch.applied);
    return !isBehind && machine.table.get(id) !== undefined;
  }

  /** Reads the task as of this node's applied index, because the feed reports only later changes. */
  async #shown(id: string, shows: number, untilMs: number, signal: AbortSignal): Promise<Task> {
    const { machine, appliedWatch } = this.#parts;
    const logged = machine.appliedIndex;
    const shown = Math.min(logged, appliedWatch.applied);
    const task = await this.#found(id, Math.max(shows, shown), untilMs, signal);
    if (isEnd(task.status) || shown === logged) return task;
    const isThere = await appliedWatch.waitFor(logged, untilMs - performance.now(), signal);
    return isThere ? this.#found(id, logged, untilMs, signal) : task;
  }

  /** Reads the task, retrying until the deadline while Redis is unavailable. */
  async #found(id: string, shows: number, untilMs: number, signal: AbortSignal): Promise<Task> {
    for (let waitMs = AWAY_RETRY_MS; ; waitMs = Math.min(2 * waitMs, MAX_AWAY_RETRY_MS)) {
      try {
        return await this.#parts.find(id, shows, untilMs, signal);
      } catch (error) {
        const isAway = error instanceof QueueError && error.code === "redis_unavailable";
        if (!isAway || signal.aborted || performance.now() + waitMs > untilMs) throw error;
      }
      await sleep(waitMs);
    }
  }
}
