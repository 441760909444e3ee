// Queues assigned tasks until their definitions are available, from the recent log or from Redis.
import {
  isPrefetched,
  PREFETCH_WAIT_MS,
  type RunningTask,
} from "../../contract/worker-protocol.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { HighChurnMap } from "../../platform/collections/high-churn-map.js";
import type { TransportLogger } from "../../rpc/transport/status.js";
import { type HasStartDeadline, StartDeadlineTimer } from "../attempts/start-deadline.js";
import { machineMs } from "../attempts/builtins.js";

/** Delay after a read that returned nothing. */
const FETCH_RETRY_MS = 250;

export interface DefinitionSources {
  readonly definitions: {
    get(taskId: string): TaskDefinition | undefined;
    readonly listed?: {
      get(taskId: string, sequence: number): TaskDefinition | undefined;
      submissionIndex(sequence: number): number;
    };
  };
  /**
   * Reads from Redis, as of at least the log index `minIndex`. May return only the first definitions, to limit
   * memory; throws while Redis is down.
   */
  readonly fetchDefinitions: (
    ids: readonly string[],
    minIndex: number,
  ) => Promise<ReadonlyMap<string, TaskDefinition>>;
  readonly logger: Pick<TransportLogger, "debug">;
}

export interface DefinitionQueueOptions extends DefinitionSources {
  /** Signals that `drain` may make progress. */
  readonly onReady: () => void;
  /** Called with a prefetched task that has waited too long and was removed. */
  readonly handBack: (running: RunningTask) => void;
}

interface QueuedTask extends HasStartDeadline {
  readonly running: RunningTask;
  fetched: TaskDefinition | undefined;
}

export class DefinitionQueue {
  readonly #options: DefinitionQueueOptions;
  /** Oldest first; limited by the worker's slots and prefetch credit. */
  readonly #tasks = new HighChurnMap<string, QueuedTask>();
  readonly #startDeadlineTimer = new StartDeadlineTimer(
    () => this.#tasks.values(),
    () => this.#returnPrefetched(),
  );
  #retryTimer: NodeJS.Timeout | undefined;
  /** A read is in flight, or waits to be retried. */
  #fetching = false;
  #stopped = false;

  constructor(options: DefinitionQueueOptions) {
    this.#options = options;
  }

  get size(): number {
    return this.#tasks.size;
  }

  add(running: RunningTask): void {
    const startByMs = isPrefetched(running) ? machineMs() + PREFETCH_WAIT_MS : undefined;
    const queued = { running, startByMs, fetched: undefined };
    this.#tasks.set(running.assignment.taskId, queued);
    this.#startDeadlineTimer.watch(queued);
  }

  /** Removes an attempt. Returns false if it is not queued. */
  drop({ assignment: { taskId }, fence }: RunningTask): boolean {
    return this.#tasks.get(taskId)?.running.fence === fence && this.#tasks.delete(taskId);
  }

  /** Removes and returns the matching tasks. */
  remove(matches: (running: RunningTask) => boolean): RunningTask[] {
    const removed = Array.from(this.#tasks.values(), ({ running }) => running).filter(matches);
    for (const running of removed) this.drop(running);
    return removed;
  }

  clear(): void {
    this.#tasks.clear();
  }

  /** Stops reading from Redis. */
  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#retryTimer);
  }

  /**
   * Passes the tasks whose definitions are known to `consume`, until it returns false. Then fetches the other
   * definitions.
   */
  drain(consume: (running: RunningTask, definition: TaskDefinition) => boolean): void {
    const missing: string[] = [];
    let minIndex = 0;
    for (const [taskId, { running, fetched }] of this.#tasks) {
      // A prefetched task must not take the slot of an earlier task.
      const isBlocked = missing.length > 0 && isPrefetched(running);
      if (isBlocked && this.#fetching) return;
      const definition = fetched ?? this.#cachedDefinitionOf(running);
      if (definition === undefined) {
        missing.push(taskId);
        minIndex = Math.max(minIndex, this.#requiredIndex(running));
      } else if (!isBlocked) {
        if (!consume(running, definition)) return;
        this.#tasks.delete(taskId);
      }
    }
    if (missing.length > 0 && !this.#fetching && !this.#stopped)
      void this.#fetch(missing, minIndex);
  }

  #cachedDefinitionOf({ assignment }: RunningTask): TaskDefinition | undefined {
    const { taskId, mutable, place, sequence } = assignment;
    const { definitions } = this.#options;
    if (mutable === true) return undefined;
    return place === undefined
      ? definitions.get(taskId)
      : definitions.listed?.get(taskId, sequence);
  }

  async #fetch(ids: readonly string[], minIndex: number): Promise<void> {
    this.#fetching = true;
    let found: ReadonlyMap<string, TaskDefinition> = new Map();
    try {
      found = await this.#options.fetchDefinitions(ids, minIndex);
    } catch (error) {
      this.#options.logger.debug(
        { err: error },
        "cannot read task definitions: Redis is unavailable",
      );
    }
    if (this.#stopped) return;
    for (const [taskId, definition] of found) {
      const queued = this.#tasks.get(taskId);
      // The task may have been assigned again during the read.
      if (queued !== undefined && this.#requiredIndex(queued.running) <= minIndex)
        queued.fetched = definition;
    }
    const resume = (): void => {
      this.#fetching = false;
      this.#options.onReady();
    };
    if (found.size > 0) resume();
    else this.#retryTimer = setTimeout(resume, FETCH_RETRY_MS);
  }

  #returnPrefetched(): void {
    for (const running of this.remove(isPrefetched)) this.#options.handBack(running);
    this.#options.onReady();
  }

  /**
   * The log index as of which the definition must be read; 0 if it never changes. A listed task's ID can be reused, so
   * Redis must have its submission. Waiting for its assignment would stall it behind the writes of every other queue.
   */
  #requiredIndex({ assignment: { mutable, place, sequence }, fence }: RunningTask): number {
    if (mutable === true) return fence;
    return place === undefined
      ? 0
      : (this.#options.definitions.listed?.submissionIndex(sequence) ?? fence);
  }
}
