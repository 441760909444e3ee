// What the calls of /chaos/links take.
import { z } from "zod";
import type { LinkPair } from "../rpc/links/link-control.js";
import {
  isHarmless,
  type LinkRule,
  MAX_BYTES_PER_SECOND,
  MAX_DELAY_MS,
  MAX_JITTER_MS,
  MAX_RULE_MS,
  PEER_NAME,
} from "../rpc/links/link-rule.js";
import { invalidFields } from "./http/problem.js";
import type { ProcessAction } from "./process-control.js";
import { validated } from "./http/validated.js";

const peer = z.string().regex(PEER_NAME, 'must be the id of a node, "gateway" or "redis"');
const share = z.number().min(0).max(1).default(0);
const upTo = (max: number) => z.int().min(0).max(max).default(0);

/** The body of PUT /chaos/links. */
export const linkBody = z.strictObject({
  from: peer,
  to: peer,
  both: z.boolean().default(false).describe("Apply the rule in both directions."),
  cut: z.boolean().default(false).describe("Silently drop all traffic."),
  delayMs: upTo(MAX_DELAY_MS).describe("Delay added to all traffic."),
  jitterMs: upTo(MAX_JITTER_MS).describe("Maximum additional random delay."),
  loss: share.describe("Fraction of Raft messages to drop; other traffic is delayed instead."),
  duplicate: share.describe("Fraction of Raft messages to deliver twice."),
  bandwidthBytesPerSecond: upTo(MAX_BYTES_PER_SECOND).describe("0 means unlimited."),
  forMs: upTo(MAX_RULE_MS).describe("Time until the link heals automatically; 0 means never."),
});

/** The body of POST /chaos/nodes/{id}. */
export const processBody = z
  .strictObject({
    action: z.enum(["freeze", "resume", "kill", "restart"]),
    forMs: upTo(MAX_RULE_MS).describe("Time until a `freeze` or `kill` is undone; 0 means never."),
  })
  .refine(({ action, forMs }) => forMs === 0 || action === "freeze" || action === "kill", {
    path: ["forMs"],
    error: "applies only to freeze and kill",
  });

/** @throws HttpProblem 422 naming every field at fault */
export function processActionFrom(body: unknown): {
  readonly action: ProcessAction;
  readonly forMs: number;
} {
  return validated(processBody, body);
}

const flag = z.enum(["true", "false"]).transform((text) => text === "true");

/** The query of DELETE /chaos/links, where it is for one link. */
export const pairQuery = z.strictObject({ from: peer, to: peer, both: flag.default(false) });

/** @throws HttpProblem 422 naming every field at fault */
export function linkRuleFrom(body: unknown): { readonly rule: LinkRule; readonly both: boolean } {
  const { both, loss, duplicate, bandwidthBytesPerSecond, ...same } = validated(linkBody, body);
  const rule = {
    ...same,
    lossRate: loss,
    duplicateRate: duplicate,
    bytesPerSecond: bandwidthBytesPerSecond,
  };
  if (isHarmless(rule)) {
    const remedy =
      "specify a fault: cut, delayMs, jitterMs, loss, duplicate or bandwidthBytesPerSecond; " +
      "DELETE /chaos/links heals the link";
    throw invalidFields([{ field: "cut", message: remedy }]);
  }
  return { rule, both };
}

/**
 * The links that a query names; undefined for all.
 * @throws HttpProblem 422 naming every field at fault
 */
export function linkPairFrom(query: unknown): LinkPair | undefined {
  const isEmpty = typeof query === "object" && query !== null && Object.keys(query).length === 0;
  return isEmpty ? undefined : validated(pairQuery, query);
}
