// Converts link rules between their wire and internal formats.
import { type ActiveLinkRule, LinkRule } from "../../gen/mesh/v1/chaos_service.js";
import type {
  ActiveLinkRule as InternalActiveRule,
  InvalidLinkRule,
  LinkRule as InternalRule,
} from "../links/link-rule.js";
import { QueueError } from "../../contract/errors.js";

/** Fields whose API names differ from their internal names. */
const API_FIELD_NAMES: Partial<Record<keyof InternalRule, keyof LinkRule>> = {
  lossRate: "loss",
  duplicateRate: "duplicate",
  bytesPerSecond: "bandwidthBytesPerSecond",
};

export function wireRule(rule: InternalRule): LinkRule {
  const { lossRate, duplicateRate, bytesPerSecond, ...rest } = rule;
  return {
    ...rest,
    loss: lossRate,
    duplicate: duplicateRate,
    bandwidthBytesPerSecond: bytesPerSecond,
  };
}

/** Converts a wire rule to the internal format, without validating it. */
export function internalRule(rule: LinkRule): InternalRule {
  const { loss, duplicate, bandwidthBytesPerSecond, ...rest } = rule;
  return {
    ...rest,
    lossRate: loss,
    duplicateRate: duplicate,
    bytesPerSecond: bandwidthBytesPerSecond,
  };
}

/** Converts an active rule, with its remaining time, to the wire format. */
export function wireActiveRule({ healsInMs, ...rule }: InternalActiveRule): ActiveLinkRule {
  return { rule: wireRule(rule), healsInMs };
}

/** The API name of the invalid field. */
export function apiFieldOf({ field }: InvalidLinkRule): string {
  return API_FIELD_NAMES[field] ?? field;
}

/** Converts an invalid rule to the "invalid_field" error that clients see. */
export function invalidRuleError(error: InvalidLinkRule): QueueError {
  const field = apiFieldOf(error);
  return new QueueError("invalid_field", `${field}: ${error.reason}`, { field, cause: error });
}

/** A rule, the peers at which it is active, and its longest remaining time among them. */
export interface MergedRule extends LinkRule {
  readonly healsInMs: number;
  readonly at: readonly string[];
}

/** Merges the rules of several peers, listing identical rules once. */
export function mergedRules(
  peers: readonly { readonly id: string; readonly links: readonly ActiveLinkRule[] }[],
): MergedRule[] {
  const byRule = new Map<string, MergedRule>();
  for (const { id, links } of peers) {
    for (const { rule, healsInMs } of links) {
      if (rule === undefined) continue;
      const key = Buffer.from(LinkRule.encode(rule).finish()).toString("latin1");
      const known = byRule.get(key) ?? { ...rule, healsInMs, at: [] };
      byRule.set(key, {
        ...known,
        healsInMs: Math.max(known.healsInMs, healsInMs),
        at: [...known.at, id].sort(),
      });
    }
  }
  const sortKey = ({ from, to }: MergedRule): string => `${from} ${to}`;
  return [...byRule.values()].sort((a, b) => (sortKey(a) < sortKey(b) ? -1 : 1));
}
