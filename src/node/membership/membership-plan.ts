// Chooses the next membership change, as a pure function of the leader's view. It makes one step at a time, and
// only if a majority of both the old and the new voters is available.
import { type Member, type MemberChange, memberOf, type NodeId, nodeId } from "../../raft/index.js";

/** A member as the leader sees it. */
export interface MemberView {
  readonly id: string;
  /** The address in the membership. */
  readonly address: string;
  /** The incarnation in the membership. */
  readonly incarnation: number;
  readonly voter: boolean;
  /** Whether it is responsive. Always true for the leader. */
  readonly alive: boolean;
  /** How long it has been continuously responsive, or 0. Infinite for the leader. */
  readonly aliveForMs: number;
  /** How long it has been silent, or 0. */
  readonly silentForMs: number;
  /** Whether a learner's log has caught up with the leader's (§4.2.1). */
  readonly caughtUp: boolean;
  /** Whether the current or last process with this name is drained. */
  readonly draining: boolean;
  /** Its process is in the registry. */
  readonly registered: boolean;
  /** The address that it announces, if any. */
  readonly announcedAddress: string | undefined;
  /**
   * A process with an empty log has requested to join under this name, so the member's persistent state is
   * lost.
   */
  readonly lostState: boolean;
}

/** A node of the mesh that is not a member and is not drained. */
export interface NonMember {
  readonly id: string;
  readonly address: string;
  /** Its log's incarnation, or a new one if it has no log yet. */
  readonly incarnation: number;
}

export interface MembershipView {
  readonly leaderId: string;
  readonly members: readonly MemberView[];
  readonly nonMembers: readonly NonMember[];
}

export interface MembershipRules {
  /** The target number of voters, which is odd. */
  readonly voters: number;
  /** How long a member must have been responsive before a change may rely on it. */
  readonly steadyMs: number;
  readonly replaceVoterAfterMs: number;
  readonly removeLearnerAfterMs: number;
}

/** Why the membership changes, for logging. */
export type MembershipReason =
  | "address-changed"
  | "joined"
  | "state-lost"
  | "voter-dead"
  | "drained"
  | "voters-missing"
  | "voters-surplus"
  | "learner-gone";

export interface MembershipStep {
  readonly reason: MembershipReason;
  readonly ids: readonly string[];
  readonly changes: readonly MemberChange[];
}

/** The next step, or undefined if no change is needed or none is safe. */
export function planMembership(
  view: MembershipView,
  rules: MembershipRules,
): MembershipStep | undefined {
  const planner = new MembershipPlanner(view, rules);
  // First restore connectivity, then fault tolerance.
  return (
    planner.updateAddresses() ??
    planner.replaceWiped() ??
    planner.admit() ??
    planner.replaceDead() ??
    planner.retireDrained() ??
    planner.promote() ??
    planner.demoteSurplus() ??
    planner.removeDeparted()
  );
}

class MembershipPlanner {
  readonly #view: MembershipView;
  readonly #rules: MembershipRules;
  readonly #voters: readonly MemberView[];
  readonly #learners: readonly MemberView[];

  constructor(view: MembershipView, rules: MembershipRules) {
    this.#view = view;
    this.#rules = rules;
    this.#voters = view.members.filter(({ voter }) => voter);
    this.#learners = view.members.filter(({ voter }) => !voter);
  }

  updateAddresses(): MembershipStep | undefined {
    const moved = this.#view.members.filter(
      ({ address, announcedAddress }) =>
        announcedAddress !== undefined && announcedAddress !== address,
    );
    return step(
      "address-changed",
      moved.map(({ announcedAddress, ...view }) => ({
        kind: view.voter ? "add-voter" : "add-learner",
        member: asMember({ ...view, address: announcedAddress ?? view.address }),
      })),
    );
  }

  /**
   * A voter that has lost its log must be removed before it rejoins. With an empty log, it would vote for
   * servers that lack entries it once acknowledged. Its old process may still be responding.
   */
  replaceWiped(): MembershipStep | undefined {
    const wiped = this.#view.members.find(({ lostState, alive }) => lostState && !alive);
    if (wiped === undefined) return undefined;
    return this.#replace("state-lost", wiped, removalOf(wiped));
  }

  admit(): MembershipStep | undefined {
    return step(
      "joined",
      this.#view.nonMembers.map((nonMember) => ({
        kind: "add-learner",
        member: asMember(nonMember),
      })),
    );
  }

  /** Only if a learner can replace it. Keeping a dead voter costs no more than its loss already has. */
  replaceDead(): MembershipStep | undefined {
    const [dead] = this.#voters
      .filter(({ silentForMs }) => silentForMs >= this.#rules.replaceVoterAfterMs)
      .sort((a, b) => b.silentForMs - a.silentForMs);
    const successor = this.#promotable()[0];
    if (dead === undefined || successor === undefined) return undefined;
    // With too many voters, the dead one is demoted first and is not replaced.
    const others = this.#voters.filter((one) => one !== dead && !one.draining);
    if (others.length >= this.#rules.voters) return undefined;
    return this.#ifSafe("voter-dead", [removalOf(dead), promotion(successor)]);
  }

  /**
   * A drained voter becomes a learner, because it still runs and serves reads from its log. If a learner is
   * still catching up, the voter keeps voting until that learner can replace it, to preserve fault tolerance.
   */
  retireDrained(): MembershipStep | undefined {
    const hasSpareVoter = this.#voters.length > this.#rules.voters;
    if (!hasSpareVoter && this.#promotable().length === 0 && this.#isSuccessorExpected()) {
      return undefined;
    }
    for (const drained of this.#voters) {
      // The leader transfers leadership first, and its successor demotes it.
      if (!drained.draining || drained.id === this.#view.leaderId) continue;
      const retired = this.#replace("drained", drained, demotion(drained));
      if (retired !== undefined) return retired;
    }
    return undefined;
  }

  promote(): MembershipStep | undefined {
    const [successor] = this.#promotable();
    const staying = this.#voters.filter(({ draining }) => !draining);
    if (successor === undefined || staying.length >= this.#rules.voters) return undefined;
    return this.#ifSafe("voters-missing", [promotion(successor)]);
  }

  /** Demotes a voter after the configured number was reduced. */
  demoteSurplus(): MembershipStep | undefined {
    // Drained voters are leaving anyway, and extra voters may have been added to replace them.
    const staying = this.#voters.filter(({ draining }) => !draining);
    if (staying.length <= this.#rules.voters) return undefined;
    const [surplus] = staying
      .filter(({ id }) => id !== this.#view.leaderId)
      .sort((a, b) => Number(a.alive) - Number(b.alive) || (a.id < b.id ? 1 : -1));
    return surplus === undefined ? undefined : this.#ifSafe("voters-surplus", [demotion(surplus)]);
  }

  removeDeparted(): MembershipStep | undefined {
    const departed = this.#learners.filter(
      ({ alive, draining, registered, silentForMs }) =>
        !registered && !alive && (draining || silentForMs >= this.#rules.removeLearnerAfterMs),
    );
    return step("learner-gone", departed.map(removalOf));
  }

  /** Removes or demotes a member. If too few voters would remain, promotes a learner in the same step. */
  #replace(
    reason: MembershipReason,
    leaving: MemberView,
    removal: MemberChange,
  ): MembershipStep | undefined {
    const [successor] = this.#promotable();
    const hasSpareVoter = this.#voters.length > this.#rules.voters;
    if (!leaving.voter || successor === undefined || hasSpareVoter)
      return this.#ifSafe(reason, [removal]);
    return this.#ifSafe(reason, [removal, promotion(successor)]);
  }

  /** The learners that may be promoted, longest responsive first. */
  #promotable(): readonly MemberView[] {
    return this.#learners
      .filter(
        (learner) =>
          this.#isSteady(learner) && learner.caughtUp && !learner.draining && !learner.lostState,
      )
      .sort((a, b) => b.aliveForMs - a.aliveForMs || (a.id < b.id ? -1 : 1));
  }

  /** Includes a learner that has not responded to a new leader yet. */
  #isSuccessorExpected(): boolean {
    return this.#learners.some(
      ({ silentForMs, draining, lostState }) =>
        silentForMs < this.#rules.replaceVoterAfterMs && !draining && !lostState,
    );
  }

  /**
   * Leaving a joint configuration needs a majority of both sides (§4.3), and it cannot be rolled back. A new
   * leader therefore observes which members respond before it changes the voters.
   */
  #ifSafe(reason: MembershipReason, changes: readonly MemberChange[]): MembershipStep | undefined {
    const steady = new Set(
      this.#view.members.flatMap((member) => (this.#isSteady(member) ? [member.id] : [])),
    );
    const before = this.#voters.map(({ id }) => id);
    const after = votersAfter(before, changes);
    const hasSteadyMajority = (voters: readonly string[]): boolean =>
      2 * voters.filter((id) => steady.has(id)).length > voters.length;
    return hasSteadyMajority(before) && hasSteadyMajority(after)
      ? step(reason, changes)
      : undefined;
  }

  #isSteady({ alive, aliveForMs }: MemberView): boolean {
    return alive && aliveForMs >= this.#rules.steadyMs;
  }
}

/** The IDs of the voters after the changes. */
export function votersAfter(
  before: readonly string[],
  changes: readonly MemberChange[],
): readonly string[] {
  const voters = new Set(before);
  for (const change of changes) {
    if (change.kind === "add-voter") voters.add(change.member.id);
    else voters.delete(idOf(change));
  }
  return [...voters];
}

function step(
  reason: MembershipReason,
  changes: readonly MemberChange[],
): MembershipStep | undefined {
  if (changes.length === 0) return undefined;
  const ids = changes.map((change) => idOf(change));
  return { reason, ids, changes };
}

function idOf(change: MemberChange): NodeId {
  return change.kind === "remove" ? change.id : change.member.id;
}

const removalOf = ({ id }: MemberView): MemberChange => ({ kind: "remove", id: nodeId(id) });

const promotion = (learner: MemberView): MemberChange => ({
  kind: "add-voter",
  member: asMember(learner),
});

const demotion = (voter: MemberView): MemberChange => ({
  kind: "add-learner",
  member: asMember(voter),
});

function asMember({ id, address, incarnation }: NonMember): Member {
  return memberOf(nodeId(id), address, incarnation);
}
