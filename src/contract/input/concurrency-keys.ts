// Rules for concurrency keys that nodes, gateways, clients and the config share.
import type { PerKeyLimits } from "../../gen/mesh/v1/queue.js";
import { QueueError } from "../errors.js";

/** From this mesh version on, tasks can have a concurrency key and queues can have per-key limits. */
export const KEYS_SINCE = 3;

/** A new mesh activates its version within this time. */
const RETRY_AFTER_MS = 1_000;

/** As a change to a queue, this removes the per-key limits. An absent rule keeps them. */
export const NO_KEY_LIMITS: PerKeyLimits = { concurrency: 0, rate: undefined, ordered: false };

export const ORDERED_CONCURRENCY_RULE =
  "must be 1 or omitted with ordered, which runs one task per key at a time";

export function hasKeyLimits(rule: PerKeyLimits | undefined): boolean {
  return rule !== undefined && (rule.concurrency > 0 || rule.rate !== undefined || rule.ordered);
}

export function keysNotSupported(field: string): QueueError {
  const message = `${field} requires mesh version ${KEYS_SINCE}: upgrade and start every node, or omit it`;
  return new QueueError("not_upgraded", message, { field, retryAfterMs: RETRY_AFTER_MS });
}
