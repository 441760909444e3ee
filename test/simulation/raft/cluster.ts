// Holds the servers of a simulation and their network, and heals them after faults.
import {
  emptyMembership,
  validateMessage,
  type Member,
  type Membership,
  type Message,
  nodeId,
} from "../../../src/raft/core/index.js";
import { Disk, HEALTHY_DISK } from "./disk.js";
import type { EventQueue } from "./event-queue.js";
import { Invariants } from "./invariants.js";
import { isQuorum } from "./membership-rules.js";
import { HEALTHY_NETWORK, Network } from "./network.js";
import { type CoreFactory, SimNode } from "./node.js";
import type { Prng } from "./prng.js";
import type { Swarm } from "./swarm.js";
import type { Trace } from "./trace.js";
import { Violation } from "./violation.js";

export class Cluster {
  readonly #events: EventQueue;
  readonly #prng: Prng;
  readonly #swarm: Swarm;
  readonly #trace: Trace;
  readonly #createCore: CoreFactory;
  readonly bootstrap: Membership;
  readonly invariants: Invariants;
  readonly network: Network<Message>;
  readonly #nodes: SimNode[] = [];
  readonly #byId = new Map<string, SimNode>();
  #isHealed = false;

  constructor(events: EventQueue, prng: Prng, swarm: Swarm, trace: Trace, createCore: CoreFactory) {
    this.#events = events;
    this.#prng = prng;
    this.#swarm = swarm;
    this.#trace = trace;
    this.#createCore = createCore;
    const initialMembers = Array.from({ length: swarm.nodes + swarm.learners }, (_, index) =>
      member(index + 1),
    );
    this.bootstrap = {
      ...emptyMembership,
      voters: initialMembers.slice(0, swarm.nodes),
      learners: initialMembers.slice(swarm.nodes),
    };
    this.invariants = new Invariants(this.bootstrap);
    this.network = new Network(events, prng.fork("network"), (_from, to, message) => {
      this.#byId.get(to)?.receive(message);
    });
    this.network.conditions = swarm.network;
    while (this.#nodes.length < initialMembers.length) this.addNode(this.bootstrap);
    for (const node of this.#nodes) node.start();
  }

  get nodes(): readonly SimNode[] {
    return this.#nodes;
  }

  node(id: string): SimNode | undefined {
    return this.#byId.get(id);
  }

  /** Returns the leader with the highest term, if there is one. */
  leader(): SimNode | undefined {
    let newest: SimNode | undefined;
    for (const node of this.#nodes) {
      if (node.isLeader && (node.softState?.term ?? 0) > (newest?.softState?.term ?? 0))
        newest = node;
    }
    return newest;
  }

  /**
   * Returns the servers in the leader's configuration that are not permanently broken. Empty if there is no
   * leader.
   */
  members(): readonly SimNode[] {
    const leader = this.leader();
    if (leader === undefined) return [];
    const { voters, outgoing, learners } = this.invariants.membershipOf(leader.id);
    return this.#nodes.filter(
      (node) =>
        node.state !== "broken" &&
        [voters, outgoing, learners].some((list) => list.some(({ id }) => id === node.id)),
    );
  }

  /** Adds a server with a new id and an empty disk. */
  addNode(bootstrap: Membership = emptyMembership): SimNode {
    const number = this.#nodes.length + 1;
    const { id } = member(number);
    const prng = this.#prng.fork(id);
    const disk = new Disk(this.#events, prng.fork("disk"));
    disk.conditions = this.#isHealed ? HEALTHY_DISK : this.#swarm.disk;
    const settings = {
      ...this.#swarm,
      prng: prng.fork("node"),
      core: { ...this.#swarm.core, random: prng.fork("core").float },
    };
    const node = new SimNode(id, number, disk, bootstrap, settings, {
      events: this.#events,
      invariants: this.invariants,
      trace: this.#trace,
      createCore: this.#createCore,
      send: (message) => {
        const defect = validateMessage(message);
        if (defect !== undefined) throw new Violation("message form", `${message.kind}: ${defect}`);
        this.network.send(message.from, message.to, this.#maybeCorrupt(message));
      },
    });
    this.#nodes.push(node);
    this.#byId.set(id, node);
    return node;
  }

  /** Whether every active configuration keeps a quorum of intact disks without this node. */
  canLose(id: string): boolean {
    return this.invariants
      .activeMemberships()
      .every((membership) => this.#hasIntactQuorum(membership, id));
  }

  /** Whether this configuration has a quorum of nodes with intact disks. */
  isViable(membership: Membership): boolean {
    return this.#hasIntactQuorum(membership, undefined);
  }

  /** Heals all faults except permanently broken disks, and restarts stopped nodes. */
  heal(): void {
    this.#isHealed = true;
    this.network.conditions = HEALTHY_NETWORK;
    for (const node of this.#nodes) node.heal();
  }

  #hasIntactQuorum(membership: Membership, lostId: string | undefined): boolean {
    if (membership.voters.length === 0) return true;
    const { nodes } = this;
    const intact = new Set(
      nodes.filter((node) => node.id !== lostId && !node.disk.isCorrupt()).map((node) => node.id),
    );
    for (const node of nodes) if (node.state === "broken") intact.delete(node.id);
    return isQuorum(membership, (id) => intact.has(nodeId(id)));
  }

  /** Returns the message as it is received. Snapshot chunks may be corrupted in transit. */
  #maybeCorrupt(message: Message): Message {
    if (message.kind !== "snapshot-chunk" || this.#isHealed || message.data.length === 0) {
      return message;
    }
    if (!this.#prng.chance(this.#swarm.chunkCorruptionProbability)) return message;
    const data = message.data.slice();
    const index = this.#prng.below(data.length);
    data[index] = (data[index] ?? 0) ^ (1 << this.#prng.below(8));
    return { ...message, data };
  }
}

export const member = (number: number): Member => ({
  id: nodeId(`n${number}`),
  address: `simulated:${number}`,
});
