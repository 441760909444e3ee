// BullMQ's loop starts the jobs that it has fetched only once a fetch returns nothing, and it then emits "drained". A
// worker that is already marked as drained emits nothing, and waits for its next job in the background. Setting that
// mark therefore starts the fetched jobs while another may still be coming.
import type { WorkerOptions } from "bullmq";

interface BullmqWorker {
  drained: boolean;
  readonly closing: Promise<void> | undefined;
  mainLoop(): Promise<void>;
  close(force: boolean): Promise<void>;
}

/** By the options that BullMQ passes to the backend. */
const WORKERS = new WeakMap<object, unknown>();

/** @param worker the receiver of the backend factory, or the queue of one of the worker's jobs */
export function recordWorker(options: object, worker: unknown): void {
  if ((worker as { opts?: unknown } | undefined)?.opts === options) WORKERS.set(options, worker);
}

/**
 * Closes a running worker that is not admitted, and makes `run()` throw. No call of the backend can, because the loop
 * catches every error.
 * @param onError reports the rejection if the worker is not running
 */
export function endRunIfRejected(
  options: WorkerOptions,
  admitted: Promise<void>,
  onError: (error: Error) => void,
): void {
  const worker = WORKERS.get(options) as BullmqWorker | undefined;
  let isRunning = false;
  admitted.catch((error: unknown) => {
    if (!isRunning) onError(error as Error);
  });
  if (worker === undefined) return;
  const mainLoop = worker.mainLoop.bind(worker);
  const end = (error: unknown): void => {
    if (worker.closing !== undefined) return;
    void worker.close(true);
    // BullMQ only emits the error of its own `run()`, and the process may have nothing else to do.
    if (options.autorun !== false) process.exitCode ||= 1;
    throw error;
  };
  worker.mainLoop = () => {
    isRunning = true;
    const loop = mainLoop();
    return Promise.race([loop, admitted.then(() => loop, end)]).finally(() => (isRunning = false));
  };
}

export class WorkerLoop {
  /** Whether "drained" is still due if no job comes. */
  owesDrained = false;
  readonly #options: object;

  constructor(options: object) {
    this.#options = options;
  }

  /** Whether the fetch in progress follows a wait, so that it blocks nothing. */
  get isInBackground(): boolean {
    return this.#worker?.drained === true;
  }

  /** Returns whether the fetch in progress can now return nothing without an event. */
  moveToBackground(): boolean {
    const worker = this.#worker;
    if (worker?.drained !== false) return false;
    worker.drained = this.owesDrained = true;
    return true;
  }

  /** Makes the fetch in progress emit the event that was withheld, if it returns nothing. */
  restoreDrained(): void {
    const worker = this.#worker;
    if (this.owesDrained && worker !== undefined) worker.drained = false;
    this.owesDrained = false;
  }

  get #worker(): BullmqWorker | undefined {
    return WORKERS.get(this.#options) as BullmqWorker | undefined;
  }
}
