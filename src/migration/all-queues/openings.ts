// Decides when `--follow` moves each queue. Until then the old release has the queue to itself. The backend's half
// is in sdk/bullmq/opening.ts.
import { isSet, not, when, write, writeJson } from "../../sdk/bullmq/changes.js";
import { markOpened, MOVING_KEY, OPENED_KEY, readOpened } from "../../sdk/bullmq/opening.js";
import type { QueuePair } from "./batch-mover.js";
import type { Endpoints } from "./endpoints.js";
import { discardCopies } from "./standby-copies.js";

const NONE_OPENED =
  "these queues are unchanged, because the new release has opened no queue; to move them anyway, omit --follow";
const OLD_WORKERS =
  "the queue has workers only on Redis, and the new release has not opened it; deploy that, or stop the old workers";

/** Otherwise the new release would wait for an import that has ended. */
export async function stopWatching({ mesh }: QueuePair): Promise<void> {
  await mesh.transact([OPENED_KEY, MOVING_KEY].map((key) => write(mesh.variable(key))));
}

export class Openings {
  readonly #endpoints: Endpoints;
  /** The prefix and name of each opened queue. */
  readonly #opened = new Set<string>();
  /** The opened queues whose calls may be waiting for the backlog. */
  readonly #awaited = new Set<QueuePair>();

  constructor(endpoints: Endpoints) {
    this.#endpoints = endpoints;
  }

  isOpened({ redis }: QueuePair): boolean {
    return this.#opened.has(redis.key);
  }

  /** Makes the backend record the queue's opening. Keeps what it has recorded for an import that was killed. */
  async watch({ mesh }: QueuePair): Promise<void> {
    const opened = mesh.variable(OPENED_KEY);
    await mesh.transact([when([not(isSet(opened))], writeJson(opened, false))]);
  }

  /** Returns whether another queue has been opened. A worker also counts if it started before the import. */
  async poll(pairs: readonly QueuePair[]): Promise<boolean> {
    const unopened = this.#unopened(pairs);
    if (unopened.length === 0) return false;
    const countWorkers = await this.#endpoints.meshWorkers();
    const checks = unopened.map(async (pair) => {
      // `obliterate` deletes the variable.
      if (countWorkers(pair.mesh) > 0 || (await readOpened(pair.mesh))?.value !== false)
        await this.#open(pair);
    });
    await Promise.all(checks);
    return unopened.some((pair) => this.isOpened(pair));
  }

  /** Opens the queues that share an unfinished flow with an opened one, because a flow moves as a whole. */
  async followFlows(pairs: readonly QueuePair[]): Promise<void> {
    if (this.#opened.size === 0 || this.#unopened(pairs).length === 0) return;
    const links = await this.#endpoints.catalog.linkedQueues(pairs.map(({ redis }) => redis.key));
    // The loop also visits the keys that it adds.
    for (const key of this.#opened)
      for (const pair of this.#unopened(pairs))
        if (links.get(key)?.has(pair.redis.key) === true) await this.#open(pair);
  }

  /** Lets the new release's calls continue. Call it once the opened queues have moved. */
  async release(): Promise<void> {
    const awaited = [...this.#awaited];
    await Promise.all(awaited.map(({ mesh }) => mesh.transact([write(mesh.variable(MOVING_KEY))])));
    this.#awaited.clear();
  }

  /** For the last pass: opens the queues that no release uses any longer, unless the deploy has not begun. */
  async openUnused(pairs: readonly QueuePair[]): Promise<void> {
    if (this.#opened.size === 0) return;
    const countWorkers = await this.#endpoints.catalog.workers();
    const unused = this.#unopened(pairs).filter(({ mesh }) => countWorkers(mesh) === 0);
    await Promise.all(unused.map((pair) => this.#open(pair)));
  }

  /** Leaves the unopened queues to Redis, and passes each with its reason to `stay`. */
  async abandon(
    pairs: readonly QueuePair[],
    stay: (reason: string, key: string) => void,
  ): Promise<void> {
    for (const pair of this.#unopened(pairs)) {
      await discardCopies(pair.mesh);
      await stopWatching(pair);
      stay(this.#opened.size === 0 ? NONE_OPENED : OLD_WORKERS, pair.redis.key);
    }
  }

  #unopened(pairs: readonly QueuePair[]): QueuePair[] {
    return pairs.filter((pair) => !this.isOpened(pair));
  }

  async #open(pair: QueuePair): Promise<void> {
    const stored = await readOpened(pair.mesh);
    if (stored?.value !== true) await markOpened(pair.mesh, stored);
    this.#opened.add(pair.redis.key);
    this.#awaited.add(pair);
  }
}
