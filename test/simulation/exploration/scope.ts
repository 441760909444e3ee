// Defines a scope, a state space small enough to explore exhaustively. It sets the number of servers, their
// settings and a budget for each kind of external event.
import {
  emptyMembership,
  type Member,
  type MemberChange,
  type Membership,
  type NodeId,
  nodeId,
} from "../../../src/raft/core/index.js";
import { renamingsOf } from "./catalogue.js";
import type { Caps, Renaming } from "./copying.js";
import { type CoreSettings, Server } from "./server.js";
import type { EventBudget } from "./steps.js";

export interface ScopeOptions {
  readonly name: string;
  /** A description of what the scope tests. */
  readonly description: string;
  readonly voters: number;
  /** Servers that start as non-members with an empty configuration. */
  readonly nonMembers?: number;
  /**
   * A fixed prefix of steps, after which every interleaving is explored. `hears` delivers everything that the
   * other server has sent so far. Undelivered messages may still arrive later.
   */
  readonly opening?: readonly (`n${number} ${keyof EventBudget}` | `n${number} hears n${number}`)[];
  readonly allowed: EventBudget;
  readonly changes?: readonly (readonly MemberChange[])[];
  /** If true, other steps can occur while writes are in flight. Otherwise writes are durable immediately. */
  readonly slowDisks?: boolean;
  readonly core?: Partial<CoreSettings>;
}

export interface Scope extends ScopeOptions {
  readonly ids: readonly NodeId[];
  readonly bootstrap: Membership;
}

/**
 * Picks the longest election timeout, so that none fires within `electionTicks`. The explorer triggers timeouts
 * explicitly.
 */
const MAX_RANDOM = 0.999;
const ELECTION_TICKS = 3;

export const member = (number: number): Member => ({ id: nodeId(`n${number}`), address: "" });

export function scopeOf(options: ScopeOptions): Scope {
  const { voters, nonMembers = 0 } = options;
  const members = Array.from({ length: voters + nonMembers }, (_, at) => member(at + 1));
  return {
    ...options,
    ids: members.map(({ id }) => id),
    bootstrap: Object.freeze({ ...emptyMembership, voters: members.slice(0, voters) }),
  };
}

export function serversOf({ ids, bootstrap, voters, slowDisks, core }: Scope): Server[] {
  const settings = Object.freeze({
    random: () => MAX_RANDOM,
    electionTicks: ELECTION_TICKS,
    ...core,
  });
  return ids.map(
    (id, at) =>
      new Server(id, at < voters ? bootstrap : emptyMembership, settings, slowDisks === true),
  );
}

/** Membership changes name specific servers, which breaks the symmetry. */
export function renamingsFor({ ids, changes }: Scope): readonly Renaming[] {
  return changes === undefined ? renamingsOf(ids) : renamingsOf(ids).slice(0, 1);
}

export function capsOf({ core }: Scope): Caps {
  const electionTicks = core?.electionTicks ?? ELECTION_TICKS;
  return new Map([
    ["leaderContactElapsed", electionTicks],
    ["stalledTicks", 2 * electionTicks],
  ]);
}
