// Defines fault injection rules for links, one per ordered pair of peers, and their limits.

/** The peer name of the Redis that nodes and gateways use. */
export const REDIS_PEER = "redis";
/** The peer name shared by all gateways. */
export const GATEWAY_PEER = "gateway";

export const MAX_DELAY_MS = 60_000;
export const MAX_JITTER_MS = 60_000;
export const MAX_BYTES_PER_SECOND = 10_000_000_000;
export const MAX_RULE_MS = 86_400_000;
/** Maximum rules per table. 50 nodes have 2,450 ordered pairs. */
export const MAX_RULES = 4_096;

/** Maximum directions per table. A direction that was once impaired is never removed. */
export const MAX_DIRECTIONS = 4 * MAX_RULES;

export const PEER_NAME = /^[a-z0-9][a-z0-9-]{0,62}$/;

/** How traffic from one peer to another is impaired. The reverse direction has its own rule. */
export interface LinkRule {
  readonly from: string;
  readonly to: string;
  /** Silently blocks all traffic. */
  readonly cut: boolean;
  readonly delayMs: number;
  /** Maximum extra delay, uniformly distributed. Order is preserved, as in TCP. */
  readonly jitterMs: number;
  /**
   * Fraction of Raft messages that are dropped, from 0 to 1. For other traffic, the fraction of writes delayed
   * by one or more simulated TCP retransmissions.
   */
  readonly lossRate: number;
  /** Fraction of Raft messages that arrive twice, from 0 to 1. */
  readonly duplicateRate: number;
  /** 0 means unlimited. */
  readonly bytesPerSecond: number;
  /** Time after which the link heals automatically. 0 means never. */
  readonly forMs: number;
}

export interface ActiveLinkRule extends LinkRule {
  /** Time until the link heals automatically. 0 means never. */
  readonly healsInMs: number;
}

/** A rule with no effect. */
export const noImpairment = (from: string, to: string): LinkRule => ({
  from,
  to,
  cut: false,
  delayMs: 0,
  jitterMs: 0,
  lossRate: 0,
  duplicateRate: 0,
  bytesPerSecond: 0,
  forMs: 0,
});

/** Thrown for a rule that is out of range or names a nonexistent link. Nothing was changed. */
export class InvalidLinkRule extends Error {
  override readonly name = "InvalidLinkRule";

  /** @param reason what is wrong with the field, without its name */
  constructor(
    readonly field: keyof LinkRule,
    readonly reason: string,
  ) {
    super(`${field}: ${reason}`);
  }
}

/** @throws InvalidLinkRule for the first invalid field */
export function checkLinkRule(rule: LinkRule): void {
  checkPeer("from", rule.from);
  checkPeer("to", rule.to);
  if (rule.from === rule.to) {
    throw new InvalidLinkRule("to", "must be a different peer than `from`");
  }
  checkInteger("delayMs", rule.delayMs, MAX_DELAY_MS);
  checkInteger("jitterMs", rule.jitterMs, MAX_JITTER_MS);
  checkRate("lossRate", rule.lossRate);
  checkRate("duplicateRate", rule.duplicateRate);
  checkInteger("bytesPerSecond", rule.bytesPerSecond, MAX_BYTES_PER_SECOND);
  checkInteger("forMs", rule.forMs, MAX_RULE_MS);
}

/** Whether the rule has no effect. */
export function isNoOp(rule: LinkRule): boolean {
  const { cut, delayMs, jitterMs, lossRate, duplicateRate, bytesPerSecond } = rule;
  return !cut && delayMs + jitterMs + lossRate + duplicateRate + bytesPerSecond === 0;
}

/** @throws InvalidLinkRule */
export function checkPeer(field: "from" | "to", name: string): void {
  if (PEER_NAME.test(name)) return;
  const remedy = `must be the id of a node, "${GATEWAY_PEER}" or "${REDIS_PEER}"`;
  throw new InvalidLinkRule(field, remedy);
}

function checkInteger(field: keyof LinkRule, value: number, max: number): void {
  if (Number.isInteger(value) && value >= 0 && value <= max) return;
  throw new InvalidLinkRule(field, `must be an integer from 0 to ${max}`);
}

function checkRate(field: keyof LinkRule, value: number): void {
  if (value >= 0 && value <= 1) return;
  throw new InvalidLinkRule(field, "must be a fraction from 0 to 1");
}
