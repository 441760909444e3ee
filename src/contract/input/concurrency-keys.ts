// Rules for concurrency keys that nodes, gateways, clients and the config share.
import type { PerKeyLimits } from "../../gen/mesh/v1/queue.js";
import type { QueueError } from "../errors.js";
import { notUpgraded } from "./mesh-versions.js";

/** From this mesh version on, tasks can have a concurrency key and queues can have per-key limits. */
export const KEYS_SINCE = 3;

/** In a queue update, this value removes the per-key limits. An absent rule leaves them unchanged. */
export const NO_KEY_LIMITS: PerKeyLimits = { concurrency: 0, rate: undefined, ordered: false };

export const ORDERED_CONCURRENCY_RULE =
  "must be 1 or omitted with ordered, which runs one task per key at a time";

export function hasKeyLimits(rule: PerKeyLimits | undefined): boolean {
  return rule !== undefined && (rule.concurrency > 0 || rule.rate !== undefined || rule.ordered);
}

export function keysNotSupported(field: string): QueueError {
  return notUpgraded(field, KEYS_SINCE);
}
