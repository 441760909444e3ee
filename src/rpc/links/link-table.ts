// The table of injected link faults. Its owner, a process or a test that runs several nodes in one process,
// sets and heals rules. Connections look them up by direction.
import { LinkDirection } from "./link-direction.js";
import {
  type ActiveLinkRule,
  checkLinkRule,
  InvalidLinkRule,
  isNoOp,
  type LinkRule,
  MAX_DIRECTIONS,
  MAX_RULES,
  noImpairment,
} from "./link-rule.js";
import type { Config } from "../../platform/config/schema.js";

/** Selects links. An omitted end matches any peer. */
export interface LinkSelection {
  readonly from?: string;
  readonly to?: string;
}

interface StoredRule {
  readonly rule: LinkRule;
  /** Heals the link at `expiresAtMs`. Undefined for a rule without a duration. */
  readonly timer: NodeJS.Timeout | undefined;
  readonly expiresAtMs: number;
}

export class LinkTable {
  readonly #directions = new Map<string, LinkDirection>();
  readonly #rules = new Map<string, StoredRule>();

  readonly #listeners = new Set<(rule: LinkRule) => void>();

  /** @param seed seeds all random choices. Each link has its own sequence. */
  constructor(readonly seed: number) {}

  /** Returns the direction between two peers. The same object tracks later rule changes. */
  direction(from: string, to: string): LinkDirection {
    const key = keyOf(from, to);
    let direction = this.#directions.get(key);
    if (direction === undefined) {
      direction = new LinkDirection(from, to, seededRandom(this.seed ^ seedOf(key)));
      this.#directions.set(key, direction);
    }
    return direction;
  }

  /**
   * Calls the listener with each rule that is set, and with a no-op rule when a link heals. Returns a function
   * that unsubscribes.
   */
  onRule(listener: (rule: LinkRule) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Replaces the link's rule.
   * @throws InvalidLinkRule
   */
  set(rule: LinkRule): void {
    checkLinkRule(rule);
    const key = keyOf(rule.from, rule.to);
    if (!this.#rules.has(key) && this.#rules.size >= MAX_RULES) {
      throw new InvalidLinkRule(
        "from",
        `the limit of ${MAX_RULES} rules is reached: heal some first`,
      );
    }
    if (!this.#directions.has(key) && this.#directions.size >= MAX_DIRECTIONS) {
      throw new InvalidLinkRule("from", `the limit of ${MAX_DIRECTIONS} links is reached`);
    }
    clearTimeout(this.#rules.get(key)?.timer);
    this.#rules.delete(key);
    const isActive = !isNoOp(rule);
    if (isActive) {
      const timer = rule.forMs > 0 ? setTimeout(() => this.heal(rule), rule.forMs) : undefined;
      timer?.unref();
      this.#rules.set(key, { rule, timer, expiresAtMs: performance.now() + rule.forMs });
    }
    this.direction(rule.from, rule.to).setRule(isActive ? rule : undefined);
    for (const listener of this.#listeners) listener(rule);
  }

  /** Removes the rules of the selected links and returns their number. */
  heal({ from, to }: LinkSelection = {}): number {
    let healed = 0;
    for (const { rule } of [...this.#rules.values()]) {
      if ((from ?? rule.from) !== rule.from || (to ?? rule.to) !== rule.to) continue;
      this.set(noImpairment(rule.from, rule.to));
      healed += 1;
    }
    return healed;
  }

  /** The active rules, sorted by `from` and `to`. */
  rules(): readonly ActiveLinkRule[] {
    return [...this.#rules]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([, { rule, timer, expiresAtMs }]) => {
        const remainingMs = Math.max(1, Math.ceil(expiresAtMs - performance.now()));
        return { ...rule, healsInMs: timer === undefined ? 0 : remainingMs };
      });
  }
}

/** The error message for fault injection requests when it is disabled. */
export const CHAOS_DISABLED =
  "chaos.enabled is false: set it to true in cluster.config.json, or TASKMESH_CHAOS_ENABLED=true, " +
  "for nodes and gateway, and start them again";

/** Creates a process's table. Undefined if fault injection is disabled. */
export function createLinkTable(chaos: Config["chaos"]): LinkTable | undefined {
  return chaos.enabled ? new LinkTable(chaos.seed) : undefined;
}

const keyOf = (from: string, to: string): string => `${from} ${to}`;

// Seeded random numbers make the behaviour of a lossy link reproducible.

/** mulberry32 (Tommy Ettinger, public domain). Returns uniform numbers from 0 to 1. */
export function seededRandom(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 4_294_967_296;
  };
}

/** FNV-1a hash, which gives each link its own seed. */
function seedOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let index = 0; index < text.length; index += 1) {
    hash = Math.imul(hash ^ text.charCodeAt(index), 0x01000193);
  }
  return hash >>> 0;
}
