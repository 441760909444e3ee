// Merges the calls of one method for one job while they wait for earlier calls. A sandboxed processor does not wait
// for its log lines and progress updates, so they arrive by the thousand.
import type { MeshQueue } from "./mesh-queue.js";

/** Limits the characters of a batch, unless it has only one item. */
const MAX_BATCH_LENGTH = 262_144;

interface Batch<Result> {
  readonly items: string[];
  readonly variant: unknown;
  length: number;
  result?: Promise<Result>;
}

/** Runs a write once the calls before it have finished. */
type Schedule<Result> = (
  jobId: string,
  write: (queue: MeshQueue) => Promise<Result>,
) => Promise<Result>;

export class CallBatches<Result> {
  /** The batches that still accept items, by job ID. */
  readonly #open = new Map<string, Batch<Result>>();

  constructor(
    readonly schedule: Schedule<Result>,
    readonly maxItems = Infinity,
  ) {}

  /**
   * @param write is used if the item starts a batch
   * @param variant the call's other argument, which all items of a batch must share
   */
  async add(
    jobId: string,
    item: string,
    write: (queue: MeshQueue, items: readonly string[]) => Promise<Result>,
    variant?: unknown,
  ): Promise<[result: Result, position: number]> {
    const batch = this.#batchFor(jobId, item, variant);
    const position = batch.items.push(item) - 1;
    batch.length += item.length;
    const close = (): void => {
      if (this.#open.get(jobId) === batch) this.close(jobId);
    };
    batch.result ??= this.schedule(jobId, (queue) => {
      close();
      return write(queue, batch.items);
    }).finally(close);
    return [await batch.result, position];
  }

  /** Makes later items of a job, or of all jobs, start a new batch, so that they do not overtake another call. */
  close(jobId?: string): void {
    if (jobId !== undefined) this.#open.delete(jobId);
    else if (this.#open.size > 0) this.#open.clear();
  }

  #batchFor(jobId: string, item: string, variant: unknown): Batch<Result> {
    const open = this.#open.get(jobId);
    const fits =
      open !== undefined &&
      open.variant === variant &&
      open.items.length < this.maxItems &&
      open.length + item.length <= MAX_BATCH_LENGTH;
    const batch = fits ? open : { items: [], variant, length: 0 };
    this.#open.set(jobId, batch);
    return batch;
  }
}
