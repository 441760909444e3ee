// Cluster membership changes (chapter 4). One change runs at a time. Changes to the voters use joint consensus,
// and the leader leaves the joint configuration as soon as it commits.
import { invariant } from "./errors.js";
import { appendAsLeader } from "./leader-log.js";
import { encodeMembership, hasMember, isJoint, isVoter } from "./membership.js";
import { maybeConfirmReads } from "./read-index.js";
import { becomeFollower } from "./roles.js";
import type {
  MemberChange,
  MembershipRejection,
  ProposeMembershipResult,
  Rejected,
} from "./results.js";
import type { RaftState } from "./state.js";
import type { Entry, Member, Membership, NodeId } from "./types.js";

/** Proposes several changes as one atomic configuration change. */
export function proposeMembership(
  state: RaftState,
  changes: readonly MemberChange[],
): ProposeMembershipResult {
  const { leadership, log, memberships } = state;
  const reject = (reason: MembershipRejection): Rejected<MembershipRejection> => ({
    kind: "refused",
    reason,
    leader: state.leader,
  });
  if (leadership === undefined) return reject("not-leader");
  if (leadership.transfer !== undefined) return reject("transferring");
  // Otherwise an uncommitted change from a previous leader could reappear and overlap with this one.
  if (log.commit < leadership.termStart) return reject("term-not-committed");
  const { index, membership } = memberships.current;
  if (index > log.commit || isJoint(membership)) return reject("change-in-progress");
  const changed = changeMembership(membership, changes);
  if (typeof changed === "string") return reject(changed);
  const entry = appendMembership(state, changed);
  return { kind: "accepted", index: entry.index, term: entry.term };
}

/** Applies `changes` to `from`, which must not be joint. The result is joint if the set of voters changes. */
export function changeMembership(
  from: Membership,
  changes: readonly MemberChange[],
): Membership | "unknown-member" | "duplicate-member" | "no-voters" | "no-change" {
  const voters = byId(from.voters);
  const learners = byId(from.learners);
  const seenIds = new Set<NodeId>();
  for (const change of changes) {
    const id = change.kind === "remove" ? change.id : change.member.id;
    if (seenIds.has(id)) return "duplicate-member";
    seenIds.add(id);
    switch (change.kind) {
      case "add-voter":
        learners.delete(id);
        voters.set(id, change.member);
        break;
      case "add-learner":
        voters.delete(id);
        learners.set(id, change.member);
        break;
      case "remove":
        if (!voters.delete(id) && !learners.delete(id)) return "unknown-member";
        break;
    }
  }
  if (voters.size === 0) return "no-voters";
  if (isEqual(voters, byId(from.voters)) && isEqual(learners, byId(from.learners))) {
    return "no-change";
  }
  const newVoters = [...voters.values()];
  const newLearners = [...learners.values()];
  if (voters.size === from.voters.length && from.voters.every(({ id }) => voters.has(id))) {
    return { voters: newVoters, outgoing: [], learners: newLearners, learnersNext: [] };
  }
  return {
    voters: newVoters,
    outgoing: from.voters,
    learners: newLearners.filter(({ id }) => !hasMember(from.voters, id)),
    learnersNext: newLearners.filter(({ id }) => hasMember(from.voters, id)),
  };
}

/** Returns the configuration that follows a joint one. */
export function leaveJoint(joint: Membership): Membership {
  return {
    voters: joint.voters,
    outgoing: [],
    learners: [...joint.learners, ...joint.learnersNext],
    learnersNext: [],
  };
}

/**
 * Runs after a commit. Leaves a committed joint configuration, or steps down if this leader is no longer a
 * voter.
 */
export function maybeAdvanceMembership(state: RaftState): void {
  const { index, membership } = state.memberships.current;
  if (index > state.log.commit) return;
  if (isJoint(membership)) {
    appendMembership(state, leaveJoint(membership));
  } else if (!isVoter(membership, state.id)) {
    stepDownAfterRemoval(state);
  }
}

/**
 * Appends a configuration, which takes effect immediately. The quorum changes, so pending reads are checked
 * again.
 */
function appendMembership(state: RaftState, membership: Membership): Entry {
  const [entry] = appendAsLeader(state, "membership", [encodeMembership(membership)]);
  invariant(entry !== undefined, "the configuration entry was not appended");
  maybeConfirmReads(state);
  return entry;
}

/**
 * Steps down once the leader's removal has committed (§4.2.2). It sends TimeoutNow to an up-to-date voter,
 * which campaigns immediately.
 */
function stepDownAfterRemoval(state: RaftState): void {
  const { leadership, log, memberships } = state;
  invariant(leadership !== undefined, "only a leader steps down");
  const successor = memberships.current.membership.voters.find(
    ({ id }) => leadership.peers.get(id)?.match === log.lastIndex,
  );
  if (successor !== undefined) {
    const { id, term } = state;
    state.outbox.send({ kind: "timeout-now", from: id, to: successor.id, term });
  }
  becomeFollower(state, state.term, undefined);
}

/**
 * Stops tracking a removed server once it has been notified of its removal, or after two election timeouts. A
 * server that never learns of its removal cannot win any votes.
 */
export function tickRemovedPeers(state: RaftState): void {
  const { leadership, log, config } = state;
  if (leadership === undefined) return;
  for (const [id, progress] of leadership.peers) {
    const { removalIndex } = progress;
    if (removalIndex === undefined || removalIndex > log.commit) continue;
    progress.ticksSinceRemoval += 1;
    const knowsOfRemoval = progress.match >= removalIndex && progress.sentCommit >= removalIndex;
    if (knowsOfRemoval || progress.ticksSinceRemoval >= 2 * config.electionTicks)
      leadership.peers.delete(id);
  }
}

function byId(members: readonly Member[]): Map<NodeId, Member> {
  return new Map(members.map((member) => [member.id, member]));
}

function isEqual(a: ReadonlyMap<NodeId, Member>, b: ReadonlyMap<NodeId, Member>): boolean {
  return a.size === b.size && [...a].every(([id, { address }]) => b.get(id)?.address === address);
}
