// Maps node IDs to addresses and back. Addresses that nodes announce, in the registry or on a stream, take
// precedence over the membership.
import type { RegistryView } from "../../platform/discovery/registry-watch.js";
import type { Introduction } from "../../gen/raft/v1/raft.js";
import type { RaftNode, Member } from "../../raft/index.js";
import type { Incarnations } from "../membership/incarnations.js";

export interface NodeAddressesOptions {
  readonly meshId: string;
  readonly registry: RegistryView;
  readonly incarnations: Incarnations;
  readonly raft: () => RaftNode;
}

export class NodeAddresses {
  readonly #options: NodeAddressesOptions;
  readonly #introductions = new Map<string, string>();

  constructor(options: NodeAddressesOptions) {
    this.#options = options;
  }

  /** A node's host:port, if it is known. */
  addressOf(id: string): string | undefined {
    const { registry, raft } = this.#options;
    const registeredAddress = this.#registeredAddress(id);
    const member = memberAddress(raft(), id);
    // While Redis is unavailable, introductions and the membership still reflect new addresses.
    return registry.redisReachable
      ? (registeredAddress ?? member)
      : (this.#introductions.get(id) ?? member ?? registeredAddress);
  }

  /** The ID of the node at an address, if it is known. */
  nodeIdAt(address: string): string | undefined {
    const { registry, raft } = this.#options;
    return [...registry.records(), ...members(raft())].find((one) => one.address === address)?.id;
  }

  /** Address by id of every node that is registered or a member. */
  all(): ReadonlyMap<string, string> {
    const { registry, raft } = this.#options;
    const ids = [...members(raft()), ...registry.records()].map(({ id }): string => id);
    return new Map([...new Set(ids)].map((id) => [id, this.addressOf(id) ?? ""]));
  }

  /** Records a peer's address. @returns whether it is a member whose incarnation has not been replaced */
  recordIntroduction(peer: Introduction): boolean {
    const { incarnations, raft } = this.#options;
    // Only members are recorded, which limits the size of the map.
    const isMember = memberAddress(raft(), peer.nodeId) !== undefined;
    if (!isMember || incarnations.isReplaced(peer)) return false;
    this.#introductions.set(peer.nodeId, peer.address);
    return true;
  }

  #registeredAddress(id: string): string | undefined {
    const { registry, meshId, incarnations } = this.#options;
    const record = registry.get(id);
    if (record === undefined) return undefined;
    // Another mesh with the same node names may have replaced this one in Redis. Also, a process without a mesh
    // ID may be asking to join under a member's name.
    if (record.meshId !== meshId) return undefined;
    const { incarnation = 0, address } = record;
    return !incarnations.isReplaced({ nodeId: id, incarnation }) ? address : undefined;
  }
}

// Looks up the members of the current Raft configuration.

/** A member's host:port in the configuration. */
function memberAddress(raft: RaftNode, id: string): string | undefined {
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
