// Creates a worker in the application's process. Handlers run in the creating thread, and a separate connection
// thread talks to the mesh.
import { setImmediate as nextTurn } from "node:timers/promises";
import type { TaskTypes } from "../../contract/task-types/index.js";
import { ConnectionThread } from "./connection-thread.js";
import { wrapHandlers } from "./handlers.js";
import {
  type Concurrency,
  laneKey,
  lanesOf,
  resolveOptions,
  withBatchTypes,
  type WorkerOptions,
} from "./worker-options.js";
import { LaneWorker } from "./lane-worker.js";
import type { Lane } from "./messages.js";

/** A worker that runs tasks of a mesh in this process. */
export interface Worker {
  /**
   * The id shown in tasks and `GET /workers`; undefined until connected. With concurrency by type
   * or queue, each limit has its own id and this is the first.
   */
  readonly id: string | undefined;
  /**
   * Starts taking tasks. Resolves once the mesh has registered the worker and its types, or the
   * worker is stopped. Waits indefinitely while the mesh is unavailable.
   *
   * @throws Error if the mesh rejects the worker, or its connection thread cannot start
   */
  start(): Promise<void>;
  /**
   * Shuts down gracefully: stops taking tasks, waits up to `stopGraceMs` for running tasks and
   * returns the rest. Resolves once the mesh has acknowledged the outcomes, and aborted handlers
   * have had up to 2 s to clean up.
   */
  stop(): Promise<void>;
  readonly isPaused: boolean;
  /**
   * Stops taking tasks until `resume`. Once it resolves, no further task starts, even while the mesh
   * is down. Running tasks continue, and the others return to their queues without using an attempt.
   */
  pause(): Promise<void>;
  resume(): void;
  /**
   * Changes the concurrency. Tasks beyond a lower limit continue until they finish.
   *
   * @throws TypeError if a limit is invalid, or it names other types or queues than `createWorker` did
   */
  setConcurrency(concurrency: Concurrency): void;
}

/**
 * Creates a worker for the types in `handlers`. It stores no log and does not vote. If it is
 * killed, its tasks run elsewhere.
 *
 * @throws TypeError naming the invalid option
 */
export function createWorker<Types extends TaskTypes = TaskTypes>(
  options: WorkerOptions<Types>,
): Worker {
  const handlers = wrapHandlers(options.handlers, options.tasks);
  const resolved = resolveOptions(options);
  const batchTypes = [...handlers.values()].flatMap((one) =>
    typeof one === "function" ? [] : one.batchType,
  );
  const lanesFor = (concurrency: Concurrency | undefined): readonly Lane[] =>
    lanesOf(concurrency, [...handlers.keys()], resolved.queues).map((lane) =>
      withBatchTypes(lane, batchTypes),
    );
  const thread = new ConnectionThread();
  const workers = lanesFor(options.concurrency).map(
    (lane) => new LaneWorker(resolved, handlers, lane, thread),
  );
  return new WorkerGroup(workers, lanesFor);
}

/** One worker for each concurrency limit. They start, pause and stop together. */
class WorkerGroup implements Worker {
  readonly #workers: readonly LaneWorker[];
  readonly #lanesFor: (concurrency: Concurrency) => readonly Lane[];
  #isPaused = false;

  constructor(
    workers: readonly LaneWorker[],
    lanesFor: (concurrency: Concurrency) => readonly Lane[],
  ) {
    this.#workers = workers;
    this.#lanesFor = lanesFor;
  }

  get isPaused(): boolean {
    return this.#isPaused;
  }

  get id(): string | undefined {
    return this.#workers[0]?.id;
  }

  async start(): Promise<void> {
    try {
      await Promise.all(this.#workers.map((worker) => worker.start()));
    } catch (error) {
      void this.stop();
      throw error;
    }
  }

  async stop(): Promise<void> {
    await Promise.all(this.#workers.map((worker) => worker.stop()));
  }

  async pause(): Promise<void> {
    this.#setPaused(true);
    // An attempt that has just started may be a few microtasks away from its handler.
    await nextTurn();
  }

  resume(): void {
    this.#setPaused(false);
  }

  setConcurrency(concurrency: Concurrency): void {
    if (
      !["number", "string", "object"].includes(typeof concurrency) ||
      (concurrency as unknown) === null
    ) {
      throw new TypeError("concurrency must be a number, or limits by type or by queue");
    }
    const slots = new Map(this.#lanesFor(concurrency).map((lane) => [laneKey(lane), lane.slots]));
    if (slots.size !== this.#workers.length || !this.#workers.every(({ key }) => slots.has(key))) {
      throw new TypeError("concurrency must name the same types or queues as in createWorker()");
    }
    for (const worker of this.#workers) worker.updateCapacity({ slots: slots.get(worker.key) });
  }

  #setPaused(isPaused: boolean): void {
    this.#isPaused = isPaused;
    for (const worker of this.#workers) worker.updateCapacity({ isPaused });
  }
}
