// Keeps a scheduler from firing in both releases. An old process upserts its schedulers when it starts, and no state
// in Redis makes BullMQ skip that without an error. So the queue is paused in Redis, which outlasts the import, and
// its jobs run only in the mesh.
import { countJobs } from "../../sdk/bullmq/listing.js";
import type { QueuePair } from "./batch-mover.js";
import type { Endpoints } from "./endpoints.js";

const CHECK_INTERVAL_MS = 1_000;

export class SchedulerGuard {
  readonly #endpoints: Endpoints;
  /** The prefix and name of each queue to keep paused. */
  readonly #guarded = new Set<string>();
  #nextCheckMs = 0;

  constructor(endpoints: Endpoints) {
    this.#endpoints = endpoints;
  }

  /** Also pauses a queue again that the old release has resumed. */
  async apply(pairs: readonly QueuePair[]): Promise<void> {
    if (performance.now() >= this.#nextCheckMs) await this.#check(pairs);
    const guarded = pairs.filter(({ redis }) => this.#guarded.has(redis.key));
    await Promise.all(guarded.map(({ redis }) => redis.hold()));
  }

  /** Until the mesh has a worker for a queue, its schedulers do not fire there, and its jobs need the old workers. */
  async #check(pairs: readonly QueuePair[]): Promise<void> {
    const countWorkers = await this.#endpoints.meshWorkers();
    const checks = pairs.map(async ({ redis, mesh }) => {
      if (this.#guarded.has(redis.key) || countWorkers(mesh) === 0) return;
      const [schedulers = 0] = await countJobs(mesh, ["repeat"]);
      if (schedulers > 0) this.#guarded.add(redis.key);
    });
    await Promise.all(checks);
    this.#nextCheckMs = performance.now() + CHECK_INTERVAL_MS;
  }
}
