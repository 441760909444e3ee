// Queries on a configuration's voters and learners, and its encoding as a log entry.
import { InvariantViolation } from "./errors.js";
import { nodeId } from "./types.js";
import type { Member, Membership, NodeId } from "./types.js";

/** The initial configuration of a joining server. */
export const emptyMembership: Membership = {
  voters: [],
  outgoing: [],
  learners: [],
  learnersNext: [],
};

/** Whether the old voters still form a quorum of their own (§4.3). */
export function isJoint(membership: Membership): boolean {
  return membership.outgoing.length > 0;
}

/** Whether `id` is an incoming or outgoing voter. */
export function isVoter(membership: Membership, id: NodeId): boolean {
  return hasMember(membership.voters, id) || hasMember(membership.outgoing, id);
}

/** The IDs of all servers that receive the log. */
export function memberIds(membership: Membership): ReadonlySet<NodeId> {
  const ids = new Set<NodeId>();
  for (const list of [membership.voters, membership.outgoing, membership.learners]) {
    for (const member of list) ids.add(member.id);
  }
  return ids;
}

/** The IDs of all incoming and outgoing voters. */
export function voterIds(membership: Membership): ReadonlySet<NodeId> {
  return new Set([...membership.voters, ...membership.outgoing].map((member) => member.id));
}

export function hasMember(members: readonly Member[], id: NodeId): boolean {
  return members.some((member) => member.id === id);
}

/** Creates a member. An incarnation of 0 is omitted, as it is in the encoding. */
export function memberOf(id: NodeId, address: string, incarnation: number): Member {
  return incarnation === 0 ? { id, address } : { id, address, incarnation };
}

const ENCODING_VERSION = 1;

/** Encodes a configuration as deterministic JSON for a membership entry. */
export function encodeMembership(membership: Membership): Uint8Array {
  const encodeMembers = (members: readonly Member[]) =>
    members.map(({ id, address, incarnation = 0 }) =>
      incarnation === 0 ? [id, address] : [id, address, incarnation],
    );
  return new TextEncoder().encode(
    JSON.stringify({
      version: ENCODING_VERSION,
      voters: encodeMembers(membership.voters),
      outgoing: encodeMembers(membership.outgoing),
      learners: encodeMembers(membership.learners),
      learnersNext: encodeMembers(membership.learnersNext),
    }),
  );
}

/** Inverse of {@link encodeMembership}. Throws `InvariantViolation` for anything else. */
export function decodeMembership(data: Uint8Array): Membership {
  let parsed: unknown;
  try {
    parsed = JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(data));
  } catch (cause) {
    throw new InvariantViolation("membership entry is not JSON", { cause });
  }
  const fields = asRecord(parsed);
  if (fields["version"] !== ENCODING_VERSION) {
    throw new InvariantViolation(
      `membership entry has unsupported version ${String(fields["version"])}`,
    );
  }
  return {
    voters: decodeMembers(fields["voters"]),
    outgoing: decodeMembers(fields["outgoing"]),
    learners: decodeMembers(fields["learners"]),
    learnersNext: decodeMembers(fields["learnersNext"]),
  };
}

function asRecord(value: unknown): Record<string, unknown> {
  if (typeof value !== "object" || value === null) {
    throw new InvariantViolation("membership entry is not an object");
  }
  return value as Record<string, unknown>;
}

function decodeMembers(value: unknown): readonly Member[] {
  if (!Array.isArray(value))
    throw new InvariantViolation("membership entry is missing a member list");
  return value.map((fields: unknown) => {
    if (!Array.isArray(fields)) throw new InvariantViolation("member is not a list");
    const [id, address, incarnation = 0] = fields as readonly unknown[];
    if (typeof id !== "string" || typeof address !== "string" || typeof incarnation !== "number") {
      throw new InvariantViolation(
        "member must have a string ID, a string address and an optional numeric incarnation",
      );
    }
    return memberOf(nodeId(id), address, incarnation);
  });
}
