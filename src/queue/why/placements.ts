// Records what the leader saw when it made assignments, to explain why a task runs on its node. Keeps one small
// record in memory for each recent entry of the current term.
import { slotCountOf } from "../../contract/worker-protocol.js";
import type { AssignCommand } from "../../gen/mesh/v1/command.js";
import type { CandidateHello, SlotOffer, PolicyName } from "../balancing/policy.js";
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";

/** Maximum number of entries kept. */
const MAX_PLACEMENTS = 1_000;
/** Maximum number of nodes across all entries, so a large mesh keeps fewer entries. */
const MAX_CONSIDERED = 20_000;

/** A node that had a free slot at the time of the assignment. */
export interface ConsideredWorker {
  readonly id: string;
  readonly hello: CandidateHello;
  readonly running: number;
  readonly freeSlots: number;
  /** Its service time relative to the median node. */
  readonly relativeServiceTime: number;
}

export interface Placement {
  /** The entry's index, which is the fence of its assignments. */
  readonly index: number;
  readonly atMs: number;
  readonly policy: PolicyName;
  /** Number of tasks assigned. */
  readonly assigned: number;
  /** The nodes that had a free slot before the first assignment. */
  readonly considered: readonly ConsideredWorker[];
}

/** One command per node that got work, and the nodes with their remaining slots. */
interface PlacementDecision {
  readonly assigns: readonly AssignCommand[];
  readonly offers: readonly SlotOffer[];
}

export class Placements {
  readonly #maxPlacements: number;
  readonly #maxConsidered: number;
  readonly #byIndex = new OldestFirstMap<number, Placement>();
  #consideredCount = 0;

  constructor(maxPlacements = MAX_PLACEMENTS, maxConsidered = MAX_CONSIDERED) {
    this.#maxPlacements = maxPlacements;
    this.#maxConsidered = maxConsidered;
  }

  /** Records the assignments of the entry at `index`, made at `atMs`. */
  record(
    index: number,
    atMs: number,
    policy: PolicyName,
    { assigns, offers }: PlacementDecision,
  ): void {
    const assignedByNode = new Map(
      assigns.map(({ nodeId, assignments }) => [nodeId, slotCountOf(assignments)]),
    );
    const considered = offers.map(({ worker, freeSlots }) => {
      const { id, hello, running, serviceTimes } = worker;
      const assignedToNode = assignedByNode.get(id) ?? 0;
      // Prefetched tasks occupy no slot.
      const busySlots = Math.min(running - assignedToNode, hello.concurrency);
      return {
        id,
        hello,
        running: busySlots,
        freeSlots: Math.min(freeSlots + assignedToNode, hello.concurrency - busySlots),
        relativeServiceTime: serviceTimes.overall,
      };
    });
    const assigned = assigns.reduce((sum, { assignments }) => sum + assignments.length, 0);
    this.#byIndex.set(index, { index, atMs, policy, assigned, considered });
    this.#consideredCount += considered.length;
    while (this.#byIndex.size > 1 && this.#isFull()) {
      this.#consideredCount -= this.#byIndex.takeOldest()?.considered.length ?? 0;
    }
  }

  /** Undefined if the entry is from an earlier leader or has been evicted. */
  get(fence: number): Placement | undefined {
    return this.#byIndex.get(fence);
  }

  #isFull(): boolean {
    return this.#byIndex.size > this.#maxPlacements || this.#consideredCount > this.#maxConsidered;
  }
}
