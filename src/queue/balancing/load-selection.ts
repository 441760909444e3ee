// Selects the least loaded node from a heap, in O(log n) per task.
import type { FairShare } from "../controls/queue-gates.js";
import { MinHeap } from "../pending/min-heap.js";
import type { Candidate, Opening, Selection } from "./policy.js";

/** A node's ranking parameters for tasks with the same requirements. */
interface Standing {
  /** Nodes of a lower rank are filled before any node of a higher rank gets a task. */
  readonly rank: number;
  /** The divisor for the node's running tasks, such as its slot count. */
  readonly capacity: number;
  /** The node's round-robin weight among nodes of equal load. */
  readonly turns: number;
}

export class Contestant {
  /** The node's service time relative to the median. */
  readonly #slowness: number;
  /** The load when the heap last ordered this node. */
  load = 0;
  /** Virtual time of the node's next turn among nodes of equal load. */
  pass = 0;

  constructor(
    readonly opening: Opening,
    type: string,
    readonly standing: Standing,
  ) {
    this.#slowness = opening.worker.pace.slowness(type);
  }

  /** The relative time that the node needs to finish its running tasks. */
  loadNow(): number {
    return (this.opening.worker.running * this.#slowness) / this.standing.capacity;
  }

  /** A slow node gets fewer turns. */
  get weight(): number {
    return this.standing.turns / this.#slowness;
  }
}

/** Ranks a node by its slots only. */
export function bySlots(opening: Opening, type: string): Contestant {
  return new Contestant(opening, type, standingBySlots(opening, 0));
}

/** Ranks a node by its slots within `rank`. */
export function standingBySlots({ worker }: Opening, rank: number): Standing {
  return { rank, capacity: worker.hello.concurrency, turns: 1 };
}

/** A node's share of the work, based on its slots and speed. */
export function shareOfSlots({ hello, pace }: Candidate): number {
  return hello.concurrency / pace.overall;
}

/** Picks the least loaded node. Ties are broken round-robin, so that a light load is also spread. */
export class LoadSelection implements Selection {
  readonly #share: FairShare;
  readonly #heap: MinHeap<Contestant>;

  /** @param share the round-robin state by node ID, kept across selections */
  constructor(contestants: readonly Contestant[], share: FairShare) {
    this.#share = share;
    for (const one of contestants) {
      one.load = one.loadNow();
      one.pass = share.passOf(one.opening.worker.id);
    }
    this.#heap = new MinHeap(contestants, isBefore);
  }

  /** @throws Error if no offer has a free slot, which is a bug in the caller */
  next(): Opening {
    for (let first = this.#heap.first(); first !== undefined; first = this.#heap.first()) {
      // Loads only grow during a turn, so if the first node's load is current, it is the least loaded.
      const load = first.loadNow();
      if (first.opening.freeSlots === 0) this.#heap.removeFirst();
      else if (load !== first.load) {
        first.load = load;
        this.#heap.fixFirst();
      } else {
        this.#share.served(first.opening.worker.id, first.weight);
        first.pass = this.#share.passOf(first.opening.worker.id);
        return first.opening;
      }
    }
    throw new Error("no opening has a free slot");
  }
}

function isBefore(a: Contestant, b: Contestant): boolean {
  if (a.standing.rank !== b.standing.rank) return a.standing.rank < b.standing.rank;
  return a.load === b.load ? a.pass < b.pass : a.load < b.load;
}
