// Checks liveness while some links stay down in an otherwise healthy cluster, as with a broken switch. If one
// server reaches a majority in both directions, a stable leader must be elected however far the logs had
// diverged, and terms must stop growing (Omni-Paxos, EuroSys 2023, section 2).
import type { Membership } from "../../../src/raft/core/index.js";
import type { Cluster } from "./cluster.js";
import { type EventQueue, type TimeUs, US_PER_MS, US_PER_S } from "./event-queue.js";
import { isQuorum } from "./membership-rules.js";
import type { SimNode } from "./node.js";
import type { Prng } from "./prng.js";
import { isLinkDown, type Shape, SHAPES } from "./topology.js";
import type { Trace } from "./trace.js";
import { Violation } from "./violation.js";

export interface LastingCuts {
  /** Number of consecutive partitions before the lasting one. They make the logs diverge. */
  readonly rounds: number;
  readonly meanRoundUs: TimeUs;
  readonly shape: Extract<Shape, "chain" | "star" | "link"> | "random";
  /** Whether the star's centre is isolated first, so that it misses what the others commit. */
  readonly isOutdated: boolean;
  /**
   * Probability that a further link is down. It also applies to the star's own links, as long as a majority
   * remains.
   */
  readonly downProbability: number;
}

/** Compaction stops this long before the first partition, so that every server has all compacted entries. */
const SETTLE_US = US_PER_S;
/** Allows for check-quorum and several split votes, which take 2 s each at the longest timeouts. */
const ELECTION_DEADLINE_US = 40 * US_PER_S;
/** How long the leader and terms must stay unchanged. This is several times the longest election timeout. */
const STABLE_FOR_US = 8 * US_PER_S;
const CHECK_EVERY_US = 250 * US_PER_MS;

type Link = readonly [SimNode, SimNode];

export class LastingCutsPhase {
  readonly #events: EventQueue;
  readonly #prng: Prng;
  readonly #cluster: Cluster;
  readonly #trace: Trace;
  #restores: (() => void)[] = [];

  constructor(events: EventQueue, prng: Prng, cluster: Cluster, trace: Trace) {
    this.#events = events;
    this.#prng = prng;
    this.#cluster = cluster;
    this.#trace = trace;
  }

  /**
   * Returns true if some server was able to lead. Throws {@link Violation} if no stable leader then emerges.
   */
  run(cuts: LastingCuts): boolean {
    for (const node of this.#cluster.nodes) node.disableSnapshots();
    this.#advance(SETTLE_US);
    for (let round = 0; round < cuts.rounds; round += 1) this.#partition(cuts);
    if (cuts.isOutdated || cuts.shape === "star") this.#cutStar(cuts);
    else this.#cut(cuts.shape, this.#linksOf(cuts));
    const wasChecked = this.#awaitLeader();
    this.#restoreLinks();
    return wasChecked;
  }

  #advance(durationUs: TimeUs): void {
    const until = this.#events.now + durationUs;
    while (this.#events.runNext(until));
  }

  #partition({ meanRoundUs }: LastingCuts): void {
    const nodes = this.#shuffledNodes();
    const shape = this.#prng.pick(SHAPES) ?? "alone";
    this.#cut(shape, severedLinks(shape, nodes));
    if (this.#prng.chance(0.3)) {
      const node = this.#prng.pick(nodes);
      node?.crash("a fault before the lasting cuts");
      node?.start();
    }
    this.#advance(this.#prng.exponential(meanRoundUs));
  }

  /** Shuffles the nodes. The leader often comes first, because cuts there are the most disruptive. */
  #shuffledNodes(): readonly SimNode[] {
    const nodes = this.#prng.shuffled(this.#cluster.nodes);
    const leader = this.#cluster.leader();
    if (leader === undefined || this.#prng.chance(0.5)) return nodes;
    return [leader, ...nodes.filter((node) => node !== leader)];
  }

  #cutStar(cuts: LastingCuts): void {
    const leader = this.#cluster.leader();
    const others = this.#prng.shuffled(this.#cluster.nodes.filter((node) => node !== leader));
    const nodes = leader === undefined ? others : [...others, leader];
    if (cuts.isOutdated) {
      this.#cut("alone", severedLinks("alone", nodes));
      this.#advance(this.#prng.exponential(cuts.meanRoundUs));
    }
    const [centre] = nodes;
    const links = severedLinks("star", nodes);
    const leaves = nodes.slice(1).reverse();
    for (const [position, node] of leaves.entries()) {
      const left = new Set([centre, ...leaves.slice(position + 1)]);
      const keepsQuorum = this.#activeMemberships().every((membership) =>
        isQuorum(membership, (id) => [...left].some((each) => each?.id === id)),
      );
      if (centre === undefined || !keepsQuorum || !this.#prng.chance(cuts.downProbability)) break;
      links.push([centre, node]);
    }
    this.#cut("star", links);
  }

  #linksOf({ shape, downProbability }: LastingCuts): Link[] {
    const nodes = this.#shuffledNodes();
    if (shape !== "random") return severedLinks(shape, nodes);
    return nodes.flatMap((left, index) =>
      nodes
        .slice(index + 1)
        .filter(() => this.#prng.chance(downProbability))
        .map((right): Link => [left, right]),
    );
  }

  /** Cuts these links and restores all others. */
  #cut(name: string, links: readonly Link[]): void {
    this.#restoreLinks();
    this.#trace.log("net", () => {
      const down = links.map(([left, right]) => `${left.id}-${right.id}`);
      return `${name}, down for long: ${down.join(" ")}`;
    });
    for (const [left, right] of links) {
      this.#restores.push(this.#cluster.network.cut(left.id, right.id));
      this.#restores.push(this.#cluster.network.cut(right.id, left.id));
    }
  }

  #restoreLinks(): void {
    for (const restore of this.#restores) restore();
    this.#restores = [];
  }

  #activeMemberships(): readonly Membership[] {
    return this.#cluster.invariants.activeMemberships();
  }

  /** Whether the node is a voter and reaches a quorum in both directions, in every active configuration. */
  #canLead(node: SimNode): boolean {
    const { network } = this.#cluster;
    const reaches = (id: string): boolean => {
      const other = this.#cluster.node(id);
      if (other?.state !== "up") return false;
      return other === node || !(network.isCut(node.id, id) || network.isCut(id, node.id));
    };
    const isVoter = ({ voters }: Membership): boolean => voters.some(({ id }) => id === node.id);
    return (
      node.state === "up" &&
      this.#activeMemberships().every(
        (membership) => isVoter(membership) && isQuorum(membership, reaches),
      )
    );
  }

  #awaitLeader(): boolean {
    const { invariants, nodes } = this.#cluster;
    const deadline = this.#events.now + ELECTION_DEADLINE_US;
    let state = "";
    let stableSinceUs = this.#events.now;
    let commitAtStart = invariants.global.commit;
    while (nodes.some((node) => this.#canLead(node))) {
      const leader = this.#cluster.leader();
      const currentState = `${leader?.id ?? "nobody"} leads; ${nodes.map(describeTerm).join(", ")}`;
      if (currentState !== state || leader === undefined) {
        state = currentState;
        stableSinceUs = this.#events.now;
        commitAtStart = invariants.global.commit;
      }
      const isStable = this.#events.now - stableSinceUs >= STABLE_FOR_US;
      if (isStable && invariants.global.commit > commitAtStart) return true;
      if (this.#events.now >= deadline) {
        const eligible = nodes.filter((node) => this.#canLead(node)).map(({ id }) => id);
        const detail = `${eligible.join(" ")} could lead; ${state}`;
        throw new Violation("liveness under lasting cuts", detail);
      }
      this.#advance(CHECK_EVERY_US);
    }
    // No server could lead, or a corrupt disk has since made it impossible.
    return false;
  }
}

const severedLinks = (shape: Shape, nodes: readonly SimNode[]): Link[] =>
  nodes.flatMap((left, index) =>
    nodes
      .slice(index + 1)
      .filter((_, offset) => isLinkDown(shape, index, index + 1 + offset, nodes.length))
      .map((right): Link => [left, right]),
  );

const describeTerm = ({ id, disk }: SimNode): string => `${id} t${disk.hardState.term}`;
