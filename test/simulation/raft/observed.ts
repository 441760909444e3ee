// Defines the checkers' state for one node, and which batches need a commit index check.
import type { Membership, Ready } from "../../../src/raft/core/index.js";
import type { DurableLog } from "./disk.js";
import type { IndexedMembership, ShadowLog } from "./shadow-log.js";

/** A node's state since its last start. `life` counts its starts. */
export interface ObservedNode {
  readonly id: string;
  readonly disk: DurableLog;
  life: number;
  log: ShadowLog;
  /** The term in which it is leader, or 0 if it is not the leader. */
  leads: number;
  term: number;
  vote: string | undefined;
  /** Highest commit index that it has exposed. */
  commit: number;
  /** Last entry delivered for applying. */
  handedOut: number;
  /** The applied index that the core last reported. */
  applied: number;
}

/** A configuration and the next one in some log. */
export interface MembershipTransition {
  readonly current: IndexedMembership;
  readonly next: Membership;
}

/**
 * Whether the batch requires a check of the core's commit index. A heartbeat carries the commit index only up
 * to the follower's match index, which may be an entry of an earlier term.
 */
export const exposesCommit = ({
  committed,
  softState,
  write,
  membership,
  messages,
}: Ready): boolean =>
  committed.length > 0 ||
  messages.some(({ kind }) => kind === "heartbeat") ||
  softState !== undefined ||
  membership !== undefined ||
  write?.hardState !== undefined;
