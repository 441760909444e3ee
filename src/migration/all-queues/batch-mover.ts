// Moves the jobs that an import has frozen in Redis: to the mesh, or back to BullMQ if they cannot go there.
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { messageOf } from "../../tooling/exit.js";
import type { JobNumbers } from "../mesh/job-numbers.js";
import { BatchWriter, type Entry, type Outcome } from "../mesh/mesh-writer.js";
import type { Item } from "../model/records.js";
import { itemOf, type StoredItem } from "../redis/redis-format.js";
import type { Batch, RedisQueue } from "../redis/redis-queue.js";
import { LISTS } from "../redis/redis-scripts.js";
import type { Tally } from "./report.js";

const OUTSIDE_CHILD = "it waits for a child in a queue that is not being moved";

/** One queue on both sides. */
export interface QueuePair {
  readonly redis: RedisQueue;
  readonly mesh: MeshQueue;
}

export class BatchMover {
  readonly #numbers: JobNumbers;
  readonly #tally: Tally;
  readonly #isReturning: boolean;
  /** The batches that the tally includes, and that a lost connection may have left in their journal. */
  readonly #counted = new Set<string>();

  /** @param isReturning gives BullMQ every job that the mesh has not stored yet */
  constructor(numbers: JobNumbers, tally: Tally, isReturning = false) {
    this.#numbers = numbers;
    this.#tally = tally;
    this.#isReturning = isReturning;
  }

  /** @param pairs queues of one slot, whose flows may span them */
  async moveFrozen(pairs: readonly QueuePair[]): Promise<void> {
    const unsettled = await Promise.all(pairs.map(({ redis }) => redis.unsettled()));
    for (const [at, pair] of pairs.entries())
      for (let batch = unsettled[at]; batch !== undefined; batch = await pair.redis.unsettled())
        await this.#move(pair, batch, true);

    const keys = pairs.map(({ redis }) => redis.key);
    const hasFrozen = await Promise.all(pairs.map(({ redis }) => redis.hasFrozen()));
    for (const list of LISTS) {
      for (const pair of pairs.filter((_, at) => hasFrozen[at])) {
        // The mesh stores one batch at a time, which keeps the jobs in order. Redis reads the next meanwhile.
        for (let batch = await pair.redis.take(list, keys); batch !== undefined;) {
          const steps = [pair.redis.take(list, keys), this.#move(pair, batch, false)] as const;
          // After a failure, the batch must not be in flight when it is resumed.
          await Promise.allSettled(steps);
          [batch] = await Promise.all(steps);
        }
      }
    }
  }

  async #move({ redis, mesh }: QueuePair, batch: Batch, isResumed: boolean): Promise<void> {
    const writer = new BatchWriter(mesh, batch.id, this.#numbers);
    const entries = batch.items.map(entryOf);
    const earlier = isResumed ? await writer.recall(entries) : undefined;
    if (earlier === undefined && this.#isReturning)
      return redis.settle(batch, new Set(batch.items));
    const outcomes = earlier ?? (await writer.store(entries));
    if (!this.#counted.has(batch.id))
      for (const [at, item] of batch.items.entries()) this.#count(item, outcomes[at]);
    this.#counted.add(batch.id);
    for (const [at, entry] of entries.entries())
      if (outcomes[at]?.kind === "duplicate" && "queueKey" in entry && hasFired(entry))
        this.#tally.firedInRedis.add(`${entry.queueKey}:${entry.scheduler?.id}`);
    await redis.settle(
      batch,
      new Set(batch.items.filter((_, at) => outcomes[at]?.kind === "stays")),
    );
    this.#counted.delete(batch.id);
    await writer.release(outcomes);
  }

  #count({ queueKey, job, scheduler }: StoredItem, outcome: Outcome | undefined): void {
    const tally = this.#tally;
    if (outcome?.kind === "stays")
      tally.stay(outcome.reason, `${queueKey}:${job?.id ?? `repeat:${scheduler?.id}`}`);
    else if (outcome?.kind === "duplicate" || outcome?.kind === "removed") tally.duplicates += 1;
    else {
      if (job !== undefined) tally.jobs += 1;
      if (scheduler !== undefined) tally.schedulers += 1;
      if (outcome?.kind === "renamed") tally.renamed += 1;
    }
  }
}

/** Groups the queues that one script can access. */
export function bySlot<Pair extends QueuePair>(pairs: readonly Pair[]): Pair[][] {
  const slots = new Set(pairs.map(({ redis }) => redis.slot));
  return Array.from(slots, (slot) => pairs.filter(({ redis }) => redis.slot === slot));
}

/** A scheduler that has moved and is upserted again counts its jobs from 1. */
function hasFired({ scheduler, record }: Item): boolean {
  return scheduler !== undefined && (scheduler.iteration > 1 || Boolean(record?.job.processedOn));
}

function entryOf(stored: StoredItem): Entry {
  if (stored.job?.hasOutsideChild === true) return { refusal: OUTSIDE_CHILD };
  try {
    return itemOf(stored);
  } catch (error) {
    return { refusal: messageOf(error) };
  }
}
