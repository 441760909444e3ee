// Sends the wake events of a worker's suspended runs, until the worker has stopped.
import { setMaxListeners } from "node:events";
import type { SuspendedRun, WakeListener } from "../attempts/executor/handler-place.js";

/** A host can lose thousands of runs, and their replays are not urgent. */
const MAX_PARALLEL_REPLAYS = 16;

/** Never rejects, and retries until `signal` is aborted. */
type SendWake = (taskId: string, fence: number, signal: AbortSignal) => Promise<void>;

export class WakeSender implements WakeListener {
  readonly #send: SendWake;
  readonly #stopped = new AbortController();
  #isStopping = false;

  constructor(send: SendWake) {
    this.#send = send;
    setMaxListeners(0, this.#stopped.signal);
  }

  onWake({ taskId, fence }: SuspendedRun): void {
    const { signal } = this.#stopped;
    if (!signal.aborted) void this.#send(taskId, fence, signal);
  }

  onLost(runs: readonly SuspendedRun[]): void {
    const remaining = runs.values();
    for (let lane = 0; lane < MAX_PARALLEL_REPLAYS; lane += 1) void this.#replay(remaining);
  }

  /** Called when the worker starts to stop. From then on, the leader replays the runs that the worker loses. */
  beginStop(): void {
    this.#isStopping = true;
  }

  stop(): void {
    this.#stopped.abort();
  }

  async #replay(runs: Iterable<SuspendedRun>): Promise<void> {
    for (const { taskId, fence } of runs) {
      if (this.#isStopping) return;
      await this.#send(taskId, fence, this.#stopped.signal);
    }
  }
}
