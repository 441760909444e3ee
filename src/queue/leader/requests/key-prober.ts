// Asks Redis whether the keys of a call's new tasks are free, if that can save a log entry. See keyed-additions.ts.
import type { LoggedTransaction } from "../../../gen/mesh/v1/command.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { TaskReader } from "../../redis/reader.js";
import { type KeyedAddition, keyedAdditionOf } from "../scheduler/keyed-additions.js";

/** The additions of a larger call share their entries anyway. */
const MAX_ADDITIONS = 16;
/** The session's later calls wait for the probe. */
const TIMEOUT_MS = 250;

export interface KeyProberParts {
  readonly reader: Partial<Pick<TaskReader, "probeKeys">>;
  readonly pending: Pick<PendingSet, "isDrained">;
  readonly now: () => number;
}

/** Resolves with an item for each transaction, and never rejects. Undefined if there is nothing to probe. */
export function probeKeys(
  { reader, pending, now }: KeyProberParts,
  transactions: readonly LoggedTransaction[],
): Promise<(KeyedAddition | undefined)[]> | undefined {
  const nowMs = now();
  const candidates = transactions.map((transaction) => {
    const addition = keyedAdditionOf(transaction, nowMs);
    // Behind a backlog, the task would not start any sooner.
    return addition && pending.isDrained(addition.queue, nowMs) ? addition : undefined;
  });
  const additions = candidates.filter((one) => one !== undefined);
  if (additions.length === 0 || additions.length > MAX_ADDITIONS) return undefined;
  const reading = reader.probeKeys?.(additions);
  return (
    reading &&
    new Promise((resolve) => {
      const timer = setTimeout(() => resolve([]), TIMEOUT_MS);
      // Without a probe, Redis's verdict reports the failure.
      void reading
        .catch(() => [])
        .then((probes) => {
          clearTimeout(timer);
          for (const [position, addition] of additions.entries()) addition.probe = probes[position];
          resolve(candidates);
        });
    })
  );
}
