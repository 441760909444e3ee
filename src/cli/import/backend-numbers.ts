// Reserves the numbers of imported jobs, so that the BullMQ backend never gives one of them to a new job.
import { hasRevision, write, writeJson } from "../../sdk/bullmq/changes.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { COUNTER_KEY } from "../../sdk/bullmq/names.js";

/** Lets a later import distinguish numbers reserved by earlier imports from the application's. */
const RESERVED_KEY = "imported-ids";

export interface NumberRange {
  readonly first: number;
  readonly last: number;
}

/**
 * Raises the queue's counter to `last`, and returns the numbers that imports may use. Any other number may
 * belong to a producer, even if it has no job yet: importing it would make the mesh drop that job as a duplicate.
 */
export async function reserveNumbers(
  queue: MeshQueue,
  last: number,
  isDryRun: boolean,
): Promise<readonly NumberRange[]> {
  for (;;) {
    // The counter and the ranges are written together, so a condition on the counter also guards the ranges
    // that are read after it.
    const counter = await queue.read<number>(queue.variable(COUNTER_KEY));
    const reservedRanges =
      (await queue.read<NumberRange[]>(queue.variable(RESERVED_KEY)))?.value ?? [];
    const first = (counter?.value ?? 0) + 1;
    if (last < first) return reservedRanges;
    const ranges = [...reservedRanges, { first, last }];
    if (isDryRun) return ranges;
    const { applied } = await queue.transact(
      [
        write(queue.variable(COUNTER_KEY), { $case: "counter", value: last }),
        writeJson(queue.variable(RESERVED_KEY), ranges),
      ],
      { conditions: [hasRevision(queue.variable(COUNTER_KEY), counter?.revision)] },
    );
    if (applied) return ranges;
  }
}
