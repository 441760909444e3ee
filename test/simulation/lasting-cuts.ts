// Checks liveness while some links stay down in an otherwise healthy cluster, as with a broken switch. If one
// server reaches a majority in both directions, a stable leader must be elected however far the logs had
// diverged, and terms must stop growing (Omni-Paxos, EuroSys 2023, section 2).
import type { Membership } from "../../src/raft/core/index.js";
import type { Cluster } from "./cluster.js";
import { type EventQueue, type TimeUs, US_PER_MS, US_PER_S } from "./event-queue.js";
import { isQuorum } from "./membership-rules.js";
import type { SimNode } from "./node.js";
import type { Prng } from "./prng.js";
import { isApart, type Shape, SHAPES } from "./topology.js";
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
const MUST_LEAD_WITHIN_US = 40 * US_PER_S;
/** How long the leader and terms must stay unchanged. This is several times the longest election timeout. */
const MUST_STAY_US = 8 * US_PER_S;
const CHECK_EVERY_US = 250 * US_PER_MS;

type Link = readonly [SimNode, SimNode];

export class LastingCutsPhase {
  readonly #events: EventQueue;
  readonly #prng: Prng;
  readonly #cluster: Cluster;
  readonly #trace: Trace;
  #mends: (() => void)[] = [];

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
    for (const node of this.#cluster.nodes) node.keepWholeLog();
    this.#pass(SETTLE_US);
    for (let round = 0; round < cuts.rounds; round += 1) this.#partition(cuts);
    if (cuts.isOutdated || cuts.shape === "star") this.#star(cuts);
    else this.#cut(cuts.shape, this.#linksOf(cuts));
    const isJudged = this.#awaitLeader();
    this.#mend();
    return isJudged;
  }

  #pass(us: TimeUs): void {
    const until = this.#events.now + us;
    while (this.#events.runNext(until));
  }

  #partition({ meanRoundUs }: LastingCuts): void {
    const nodes = this.#order();
    const shape = this.#prng.pick(SHAPES) ?? "alone";
    this.#cut(shape, linksApart(shape, nodes));
    if (this.#prng.chance(0.3)) {
      const node = this.#prng.pick(nodes);
      node?.crash("a fault before the lasting cuts");
      node?.start();
    }
    this.#pass(this.#prng.exponential(meanRoundUs));
  }

  /** Shuffles the nodes. The leader often comes first, because cuts there are the most disruptive. */
  #order(): readonly SimNode[] {
    const nodes = this.#prng.shuffled(this.#cluster.nodes);
    const leader = this.#cluster.leader();
    if (leader === undefined || this.#prng.chance(0.5)) return nodes;
    return [leader, ...nodes.filter((node) => node !== leader)];
  }

  #star(cuts: LastingCuts): void {
    const leader = this.#cluster.leader();
    const others = this.#prng.shuffled(this.#cluster.nodes.filter((node) => node !== leader));
    const nodes = leader === undefined ? others : [...others, leader];
    if (cuts.isOutdated) {
      this.#cut("alone", linksApart("alone", nodes));
      this.#pass(this.#prng.exponential(cuts.meanRoundUs));
    }
    const [centre] = nodes;
    const links = linksApart("star", nodes);
    const own = nodes.slice(1).reverse();
    for (const [place, node] of own.entries()) {
      const left = new Set([centre, ...own.slice(place + 1)]);
      const isEnough = this.#forces().every((force) =>
        isQuorum(force, (id) => [...left].some((each) => each?.id === id)),
      );
      if (centre === undefined || !isEnough || !this.#prng.chance(cuts.downProbability)) break;
      links.push([centre, node]);
    }
    this.#cut("star", links);
  }

  #linksOf({ shape, downProbability }: LastingCuts): Link[] {
    const nodes = this.#order();
    if (shape !== "random") return linksApart(shape, nodes);
    return nodes.flatMap((left, at) =>
      nodes
        .slice(at + 1)
        .filter(() => this.#prng.chance(downProbability))
        .map((right): Link => [left, right]),
    );
  }

  /** Cuts these links and restores all others. */
  #cut(name: string, links: readonly Link[]): void {
    this.#mend();
    this.#trace.say("net", () => {
      const down = links.map(([left, right]) => `${left.id}-${right.id}`);
      return `${name}, down for long: ${down.join(" ")}`;
    });
    for (const [left, right] of links) {
      this.#mends.push(this.#cluster.network.cut(left.id, right.id));
      this.#mends.push(this.#cluster.network.cut(right.id, left.id));
    }
  }

  #mend(): void {
    for (const mend of this.#mends) mend();
    this.#mends = [];
  }

  #forces(): readonly Membership[] {
    return this.#cluster.invariants.membershipsInForce();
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
      this.#forces().every((force) => isVoter(force) && isQuorum(force, reaches))
    );
  }

  #awaitLeader(): boolean {
    const { invariants, nodes } = this.#cluster;
    const deadline = this.#events.now + MUST_LEAD_WITHIN_US;
    let state = "";
    let since = this.#events.now;
    let commitThen = invariants.global.commit;
    while (nodes.some((node) => this.#canLead(node))) {
      const leader = this.#cluster.leader();
      const now = `${leader?.id ?? "nobody"} leads; ${nodes.map(describeTerm).join(", ")}`;
      if (now !== state || leader === undefined) {
        state = now;
        since = this.#events.now;
        commitThen = invariants.global.commit;
      }
      const isLasting = this.#events.now - since >= MUST_STAY_US;
      if (isLasting && invariants.global.commit > commitThen) return true;
      if (this.#events.now >= deadline) {
        const able = nodes.filter((node) => this.#canLead(node)).map(({ id }) => id);
        const detail = `${able.join(" ")} could lead; ${state}`;
        throw new Violation("liveness under lasting cuts", detail);
      }
      this.#pass(CHECK_EVERY_US);
    }
    // No server could lead, or a corrupt disk has since made it impossible.
    return false;
  }
}

const linksApart = (shape: Shape, nodes: readonly SimNode[]): Link[] =>
  nodes.flatMap((left, at) =>
    nodes
      .slice(at + 1)
      .filter((_, beyond) => isApart(shape, at, at + 1 + beyond, nodes.length))
      .map((right): Link => [left, right]),
  );

const describeTerm = ({ id, disk }: SimNode): string => `${id} t${disk.hardState.term}`;
