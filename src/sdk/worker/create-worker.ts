// A worker in the application's own process: its handlers run in the thread that made it, and a thread beside
// it speaks to the mesh.
import type { TaskTypes } from "../../contract/task-types/index.js";
import type { TaskHandler } from "../../worker/attempts/handler.js";
import type { SuspendedRun } from "../../worker/attempts/wake-listener.js";
import { checkedHandlers } from "./handlers.js";
import {
  type Lane,
  lanesOf,
  type ResolvedOptions,
  resolveOptions,
  type WorkerOptions,
} from "./worker-options.js";
import { MeshLink } from "./mesh-link.js";

/** Wait before a thread that has failed is replaced. */
const RESTART_MS = 1_000;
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
  const handlers = checkedHandlers(options.handlers, options.tasks);
  const resolved = resolveOptions(options);
  const lanes = lanesOf(options.concurrency, [...handlers.keys()], resolved.queues);
  const workers = lanes.map((lane) => new ApplicationWorker(resolved, handlers, lane));
  const [first] = workers;
  return first !== undefined && workers.length === 1 ? first : new WorkerGroup(workers);
}

/** Workers that start and stop together. */
class WorkerGroup implements Worker {
  readonly #workers: readonly Worker[];

  constructor(workers: readonly Worker[]) {
    this.#workers = workers;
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
}

class ApplicationWorker implements Worker {
  readonly #options: ResolvedOptions;
  readonly #handlers: ReadonlyMap<string, TaskHandler>;
  readonly #lane: Lane;
  readonly #onSignal = (signal: NodeJS.Signals): void => void this.#stopBy(signal);
  /** Suspended runs outlive the connection thread. Their wakes wait here for its replacement. */
  readonly #unsentWakes: SuspendedRun[] = [];
  #link: MeshLink | undefined;
  #isAttached = false;
  #id: string | undefined;
  #started: Promise<void> | undefined;
  #settleStart: { resolve(): void; reject(error: Error): void } | undefined;
  #stopped: Promise<void> | undefined;
  #restart: NodeJS.Timeout | undefined;

  constructor(options: ResolvedOptions, handlers: ReadonlyMap<string, TaskHandler>, lane: Lane) {
    this.#options = options;
    this.#handlers = handlers;
    this.#lane = lane;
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
        attached: (id) => {
          this.#id = id;
          this.#isAttached = true;
          this.#sendWakes();
          this.#settleStart?.resolve();
        },
        refused: (message) => this.#giveUp(new Error(`the mesh rejected the worker: ${message}`)),
        failed: (error) => this.#threadFailed(error),
        wokeLate: (run) => {
          if (this.#stopped !== undefined) return;
          this.#unsentWakes.push(run);
          this.#sendWakes();
        },
      });
    } catch (error) {
      this.#threadFailed(error);
    }
  }

  #sendWakes(): void {
    if (this.#isAttached) for (const run of this.#unsentWakes.splice(0)) this.#link?.wake(run);
  }

  /** Restarts the thread only if it has worked before; otherwise `start()` could wait forever. */
  #threadFailed(cause: unknown): void {
    this.#isAttached = false;
    if (this.#id === undefined) {
      this.#giveUp(new Error(`the worker's thread could not start: ${String(cause)}`, { cause }));
      return;
    }
    const message = `the worker's thread exited and is restarting: ${String(cause)}`;
    this.#options.log({ level: "error", message, fields: {} });
    if (this.#stopped === undefined) this.#restart = setTimeout(() => this.#open(), RESTART_MS);
  }

  #giveUp(error: Error): void {
    this.#settleStart?.reject(error);
    void this.stop();
    this.#options.log({ level: "error", message: error.message, fields: {} });
  }

  async #stop(): Promise<void> {
    clearTimeout(this.#restart);
    await this.#link?.stop(this.#options.stopGraceMs);
    for (const signal of SIGNALS) process.off(signal, this.#onSignal);
    this.#settleStart?.resolve();
  }

  async #stopBy(signal: NodeJS.Signals): Promise<void> {
    await this.stop();
    // What the signal does by itself, now that the work is done.
    if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
  }
}
