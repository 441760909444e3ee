// The addresses of the nodes that a caller knows: those that its directory has, and those that nodes have
// named, kept while the directory cannot be read.
import { AVOID_MS, MAX_PEERS } from "./fixed-limits.js";

interface NodeAddress {
  readonly id: string;
  /** host:port */
  readonly address: string;
}

/** Where a caller looks nodes up: the registry, or a list that it was given. */
export interface NodeDirectory {
  records(): readonly NodeAddress[];
  /** The nodes that founded the mesh, as far as that is known. */
  readonly formation: { readonly members: readonly NodeAddress[] } | undefined;
  /** Told where no node that is known names a leader: there may be others by now. */
  lookAgain?(): void;
  /** Why the latest lookup found no nodes. */
  readonly failure?: string | undefined;
}

/** In the order of preference. "lost": it was reachable before the latest attempt. */
const REACHES = ["reachable", "untried", "lost", "never"] as const;
type Reach = (typeof REACHES)[number];

export class Peers {
  readonly #directory: NodeDirectory;
  /** Address by id of the members that a node named last. */
  #members = new Map<string, string>();
  /** Addresses in turn, so that not everything goes to the same node. */
  #turn = 0;

  /** Node that answers reads, until it fails to: connections stay warm and few. */
  #reader: string | undefined;
  /** Addresses that failed to answer of late, with the time when they may be tried again. */
  readonly #avoided = new Map<string, number>();

  /** Addresses that have been tried, the latest last. */
  readonly #reach = new Map<string, Reach>();

  constructor(directory: NodeDirectory) {
    this.#directory = directory;
  }

  /** Every known address once, starting at another one each time. */
  inTurn(): readonly string[] {
    const known = new Set(this.#directory.records().map(({ address }) => address));
    for (const address of this.#members.values()) known.add(address);
    for (const { address } of this.#directory.formation?.members ?? []) known.add(address);
    const addresses = [...known].slice(0, MAX_PEERS);
    this.#turn = addresses.length === 0 ? 0 : (this.#turn + 1) % addresses.length;
    return [...addresses.slice(this.#turn), ...addresses.slice(0, this.#turn)];
  }

  /** Address by id of every node that is known; what the directory says wins. */
  byId(): ReadonlyMap<string, string> {
    const { formation } = this.#directory;
    const known = new Map((formation?.members ?? []).map(({ id, address }) => [id, address]));
    for (const [id, address] of this.#members) known.set(id, address);
    for (const { id, address } of this.#directory.records()) known.set(id, address);
    return new Map([...known].slice(0, MAX_PEERS));
  }

  /** Id of the node at an address. */
  nameOf(address: string): string | undefined {
    const known = [
      ...this.#directory.records(),
      ...[...this.#members].map(([id, at]) => ({ id, address: at })),
      ...(this.#directory.formation?.members ?? []),
    ];
    return known.find((node) => node.address === address)?.id;
  }

  /** A node to read from: any but the leader, which has enough to do, where another one answers. */
  forReads(leader: string | undefined): string | undefined {
    if (this.#reader === undefined || this.#reader === leader) {
      const known = this.inTurn();
      const answering = known.filter((address) => !this.#isAvoided(address));
      this.#reader = answering.find((address) => address !== leader) ?? answering[0] ?? known[0];
    }
    return this.#reader;
  }

  /** Reads go elsewhere for a while. */
  avoid(address: string): void {
    this.#avoided.set(address, performance.now() + AVOID_MS);
    if (this.#reader === address) this.#reader = undefined;
  }

  /**
   * Puts the addresses that have worked first. The nodes' own addresses may be firewalled, and any
   * node that can be reached forwards to the leader. `first` keeps its place unless it has failed.
   */
  reachableFirst(first: string | undefined): readonly string[] {
    const others = this.inTurn().filter((address) => address !== first);
    const rankOf = (address: string): number => {
      const reach = this.#reach.get(address) ?? (address === first ? "reachable" : "untried");
      return REACHES.indexOf(reach);
    };
    return (first === undefined ? others : [first, ...others]).toSorted(
      (a, b) => rankOf(a) - rankOf(b),
    );
  }

  hasFailed(address: string): boolean {
    return (this.#reach.get(address) ?? "reachable") !== "reachable";
  }

  /** Calls do not retry an address that has failed while another works. The leader tracker does. */
  noteReach(address: string, isReached: boolean): void {
    const before = this.#reach.get(address) ?? "never";
    this.#reach.delete(address);
    if (isReached) this.#reach.set(address, "reachable");
    else this.#reach.set(address, before === "never" ? "never" : "lost");
    for (const oldest of this.#reach.keys()) {
      if (this.#reach.size <= 2 * MAX_PEERS) break;
      this.#reach.delete(oldest);
    }
  }

  #isAvoided(address: string): boolean {
    const untilMs = this.#avoided.get(address);
    if (untilMs === undefined) return false;
    if (untilMs > performance.now()) return true;
    this.#avoided.delete(address);
    return false;
  }

  get lookupFailure(): string | undefined {
    return this.#directory.failure;
  }

  /** No node that is known names a leader. */
  missLeader(): void {
    this.#directory.lookAgain?.();
  }

  /** Remembers the members that a node named. */
  learn(cluster: {
    readonly members: readonly { readonly id: string; readonly address: string }[];
  }): void {
    if (cluster.members.length === 0) return;
    this.#members = new Map(cluster.members.map(({ id, address }) => [id, address]));
  }
}
