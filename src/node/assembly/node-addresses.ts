// Where the other nodes are reached, and who is at an address: as they say themselves, in the registry or on a
// stream, else as the membership has it.
import type { RegistryView } from "../../platform/discovery/registry-watch.js";
import type { Introduction } from "../../gen/raft/v1/raft.js";
import type { RaftNode } from "../../raft/index.js";
import type { Incarnations } from "../membership/incarnations.js";
import { memberAddress, members } from "./raft-members.js";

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

  /** host:port of a node; undefined where nobody has told it. */
  of(id: string): string | undefined {
    const { registry, raft } = this.#options;
    const registered = this.#registered(id);
    const member = memberAddress(raft(), id);
    // While Redis is away a peer's own word and the membership still learn of new addresses.
    return registry.redisReachable
      ? (registered ?? member)
      : (this.#introductions.get(id) ?? member ?? registered);
  }

  /** Id of the node at an address; undefined where there is none that is known. */
  nameAt(address: string): string | undefined {
    const { registry, raft } = this.#options;
    return [...registry.records(), ...members(raft())].find((one) => one.address === address)?.id;
  }

  /** Address by id of every node that is registered or a member. */
  all(): ReadonlyMap<string, string> {
    const { registry, raft } = this.#options;
    const ids = [...members(raft()), ...registry.records()].map(({ id }): string => id);
    return new Map([...new Set(ids)].map((id) => [id, this.of(id) ?? ""]));
  }

  /** A peer says where it is reached. @returns whether it is a member, and no log of before */
  introduced(peer: Introduction): boolean {
    const { incarnations, raft } = this.#options;
    // Kept for members alone, which bounds the map.
    const isMember = memberAddress(raft(), peer.nodeId) !== undefined;
    if (!isMember || incarnations.isReplaced(peer)) return false;
    this.#introductions.set(peer.nodeId, peer.address);
    return true;
  }

  #registered(id: string): string | undefined {
    const { registry, meshId, incarnations } = this.#options;
    const record = registry.get(id);
    if (record === undefined) return undefined;
    // Another mesh may have taken this one's place in Redis, with nodes of the same names; and a process that
    // says of no mesh that it is its own asks to join under a name which may be that of a member.
    if (record.meshId !== meshId) return undefined;
    const { incarnation = 0, address } = record;
    return !incarnations.isReplaced({ nodeId: id, incarnation }) ? address : undefined;
  }
}
