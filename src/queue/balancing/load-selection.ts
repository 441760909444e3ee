// Selects the least loaded node from a heap, in O(log n) per task.
import { FairShare } from "../pending/fair-share.js";
import { MinHeap } from "../pending/min-heap.js";
import type { Candidate, SlotOffer, TaskRequirements, BalancerPolicy } from "./policy.js";

/** A node's ranking parameters for tasks with the same requirements. */
interface Ranking {
  /** Nodes of a lower rank are filled before any node of a higher rank gets a task. */
  readonly rank: number;
  /** The divisor for the node's running tasks, such as its slot count. */
  readonly capacity: number;
  /** The node's round-robin weight among nodes of equal load. */
  readonly tieBreakWeight: number;
}

export class RankedNode {
  /** The node's service time relative to the median. */
  readonly #slowness: number;
  /** The load when the heap last ordered this node. */
  load = 0;
  /** Virtual time of the node's next turn among nodes of equal load. */
  pass = 0;

  constructor(
    readonly offer: SlotOffer,
    type: string,
    readonly ranking: Ranking,
  ) {
    this.#slowness = offer.worker.serviceTimes.slowness(type);
  }

  /** The relative time that the node needs to finish its running tasks. */
  currentLoad(): number {
    return (this.offer.worker.running * this.#slowness) / this.ranking.capacity;
  }

  /** A slow node gets fewer turns. */
  get weight(): number {
    return this.ranking.tieBreakWeight / this.#slowness;
  }
}

/** Ranks a node by its slots within `rank`. */
export function rankingBySlots({ worker }: SlotOffer, rank: number): Ranking {
  return { rank, capacity: worker.hello.concurrency, tieBreakWeight: 1 };
}

/** A node's share of the work, based on its slots and speed. */
export function shareOfSlots({ hello, serviceTimes }: Candidate): number {
  return hello.concurrency / serviceTimes.overall;
}

/** Picks the least loaded node. Ties are broken round-robin, so that a light load is also spread. */
export function selectByLoad(
  rankingOf: (offer: SlotOffer, requirements: TaskRequirements) => Ranking,
): BalancerPolicy["select"] {
  /** The round-robin state by node ID, kept across selections. */
  const share = new FairShare();
  return (requirements, offers) => {
    const nodes = offers.map((offer) => {
      const node = new RankedNode(offer, requirements.type, rankingOf(offer, requirements));
      node.load = node.currentLoad();
      node.pass = share.passOf(offer.worker.id);
      return node;
    });
    const heap = new MinHeap(nodes, isBefore);
    return { next: () => leastLoaded(heap, share) };
  };
}

/** @throws Error if no offer has a free slot, which is a bug in the caller */
function leastLoaded(heap: MinHeap<RankedNode>, share: FairShare): SlotOffer {
  for (let first = heap.first(); first !== undefined; first = heap.first()) {
    // Loads only grow during a turn, so if the first node's load is current, it is the least loaded.
    const load = first.currentLoad();
    if (first.offer.freeSlots === 0) heap.removeFirst();
    else if (load !== first.load) {
      first.load = load;
      heap.fixFirst();
    } else {
      share.recordTurn(first.offer.worker.id, first.weight);
      first.pass = share.passOf(first.offer.worker.id);
      return first.offer;
    }
  }
  throw new Error("no offer has a free slot");
}

function isBefore(a: RankedNode, b: RankedNode): boolean {
  if (a.ranking.rank !== b.ranking.rank) return a.ranking.rank < b.ranking.rank;
  return a.load === b.load ? a.pass < b.pass : a.load < b.load;
}
