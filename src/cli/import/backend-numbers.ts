// Reserves the numbers of imported jobs, so that the BullMQ backend never gives one of them to a new job.
import { COUNTER_KEY } from "../../sdk/bullmq/job-numbers.js";
import type { Variables } from "../../sdk/bullmq/variables.js";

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
  variables: Variables,
  last: number,
  isDryRun: boolean,
): Promise<readonly NumberRange[]> {
  for (;;) {
    // The counter and the ranges are written together, so a condition on the counter also guards the ranges
    // that are read after it.
    const counter = await variables.get<number>({ key: COUNTER_KEY });
    const reservedRanges = (await variables.get<NumberRange[]>({ key: RESERVED_KEY }))?.value ?? [];
    const first = (counter?.value ?? 0) + 1;
    if (last < first) return reservedRanges;
    const ranges = [...reservedRanges, { first, last }];
    if (isDryRun) return ranges;
    const { isWritten } = await variables.write({
      conditions: [{ key: COUNTER_KEY, revision: counter?.revision ?? 0 }],
      changes: [
        { key: COUNTER_KEY, value: last },
        { key: RESERVED_KEY, value: ranges },
      ],
    });
    if (isWritten) return ranges;
  }
}
