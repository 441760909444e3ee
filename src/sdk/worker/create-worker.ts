// Creates a worker in the application's process. Handlers run in the creating thread, and a separate connection
// thread talks to the mesh.
import { setImmediate as nextTurn } from "node:timers/promises";
import type { TaskTypes } from "../../contract/task-types/index.js";
import type { TaskHandler } from "../../worker/attempts/handler.js";
import type { SuspendedRun } from "../../worker/attempts/executor/handler-place.js";
import { wrapHandlers } from "./handlers.js";
import {
  type Concurrency,
  type Lane,
  laneKey,
  lanesOf,
  type ResolvedOptions,
  resolveOptions,
  type WorkerOptions,
} from "./worker-options.js";
import { MeshLink } from "./mesh-link.js";
import type { Capacity } from "./messages.js";

/** Delay before a failed thread is restarted. */
const RESTART_DELAY_MS = 1_000;
const SIGNALS = ["SIGTERM", "SIGINT"] as const;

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
  const lanesFor = (concurrency: Concurrency | undefined): readonly Lane[] =>
    lanesOf(concurrency, [...handlers.keys()], resolved.queues);
  const workers = lanesFor(options.concurrency).map(
    (lane) => new LaneWorker(resolved, handlers, lane),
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

class LaneWorker {
  readonly #options: ResolvedOptions;
  readonly #handlers: ReadonlyMap<string, TaskHandler>;
  readonly key: string;
  #lane: Lane & Capacity;
  readonly #onSignal = (signal: NodeJS.Signals): void => void this.#stopOnSignal(signal);
  /** Suspended runs outlive the connection thread. Their wakes wait here for its replacement. */
  readonly #unsentWakes: SuspendedRun[] = [];
  #link: MeshLink | undefined;
  #isAttached = false;
  #id: string | undefined;
  #started: Promise<void> | undefined;
  #settleStart: { resolve(): void; reject(error: Error): void } | undefined;
  #stopped: Promise<void> | undefined;
  #restartTimer: NodeJS.Timeout | undefined;

  constructor(options: ResolvedOptions, handlers: ReadonlyMap<string, TaskHandler>, lane: Lane) {
    this.#options = options;
    this.#handlers = handlers;
    this.key = laneKey(lane);
    this.#lane = { ...lane, isPaused: false };
  }

  updateCapacity({
    slots = this.#lane.slots,
    isPaused = this.#lane.isPaused,
  }: {
    readonly [Name in keyof Capacity]?: Capacity[Name] | undefined;
  }): void {
    this.#lane = { ...this.#lane, slots, isPaused };
    this.#link?.setCapacity({ slots, isPaused });
  }

  get id(): string | undefined {
    return this.#id;
  }

  start(): Promise<void> {
    this.#started ??= new Promise((resolve, reject) => {
      this.#settleStart = { resolve, reject };
      if (this.#stopped !== undefined) {
        resolve();
        return;
      }
      if (this.#options.stopOnSignals) {
        for (const signal of SIGNALS) process.on(signal, this.#onSignal);
      }
      this.#open();
    });
    return this.#started;
  }

  stop(): Promise<void> {
    this.#stopped ??= this.#stop();
    return this.#stopped;
  }

  #open(): void {
    try {
      this.#link = new MeshLink(this.#options, this.#handlers, this.#lane, {
        onAttached: (id) => {
          this.#id = id;
          this.#isAttached = true;
          this.#sendWakes();
          this.#settleStart?.resolve();
        },
        onRejected: (message) => this.#abort(new Error(`the mesh rejected the worker: ${message}`)),
        onFailed: (error) => this.#handleThreadFailure(error),
        onWakeAfterExit: (run) => {
          if (this.#stopped !== undefined) return;
          this.#unsentWakes.push(run);
          this.#sendWakes();
        },
      });
    } catch (error) {
      this.#handleThreadFailure(error);
    }
  }

  #sendWakes(): void {
    if (this.#isAttached) for (const run of this.#unsentWakes.splice(0)) this.#link?.wake(run);
  }

  /** Restarts the thread only if it has worked before; otherwise `start()` could wait forever. */
  #handleThreadFailure(cause: unknown): void {
    this.#isAttached = false;
    if (this.#id === undefined) {
      this.#abort(new Error(`the worker's thread could not start: ${String(cause)}`, { cause }));
      return;
    }
    const message = `the worker's thread exited and is restarting: ${String(cause)}`;
    this.#options.log({ level: "error", message, fields: {} });
    if (this.#stopped === undefined)
      this.#restartTimer = setTimeout(() => this.#open(), RESTART_DELAY_MS);
  }

  #abort(error: Error): void {
    this.#settleStart?.reject(error);
    void this.stop();
    this.#options.log({ level: "error", message: error.message, fields: {} });
  }

  async #stop(): Promise<void> {
    clearTimeout(this.#restartTimer);
    await this.#link?.stop(this.#options.stopGraceMs);
    for (const signal of SIGNALS) process.off(signal, this.#onSignal);
    this.#settleStart?.resolve();
  }

  async #stopOnSignal(signal: NodeJS.Signals): Promise<void> {
    await this.stop();
    // Re-raise the signal for its default action, now that the worker has stopped.
    if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
  }
}
