// Looks up the members of the current Raft configuration.
import type { Member, RaftNode } from "../../raft/index.js";

/** A member's host:port in the configuration. */
export function memberAddress(raft: RaftNode, id: string): string | undefined {
  return members(raft).find((member) => member.id === id)?.address;
}

/** Voters and learners, each once. */
export function members(raft: RaftNode): readonly Member[] {
  return [...voters(raft), ...raft.status().membership.learners];
}

/** During joint consensus, includes the voters of both configurations. */
export function voters(raft: RaftNode): readonly Member[] {
  const { voters: incoming, outgoing } = raft.status().membership;
  const ids = new Set(incoming.map(({ id }) => id));
  return [...incoming, ...outgoing.filter(({ id }) => !ids.has(id))];
}
