// Rules for concurrency keys that nodes, gateways, clients and the config share.
import type { PerKeyLimits } from "../../gen/mesh/v1/queue.js";

/** In a queue update, this value removes the per-key limits. An absent rule leaves them unchanged. */
export const NO_KEY_LIMITS: PerKeyLimits = { concurrency: 0, rate: undefined, ordered: false };

export const ORDERED_CONCURRENCY_RULE =
  "must be 1 or omitted with ordered, which runs one task per key at a time";

export function hasKeyLimits(rule: PerKeyLimits | undefined): boolean {
  return rule !== undefined && (rule.concurrency > 0 || rule.rate !== undefined || rule.ordered);
}
