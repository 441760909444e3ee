// The built-in load balancing policies.
import { shareOfSlots, RankedNode, rankingBySlots, selectByLoad } from "./load-selection.js";
import type { BalancerPolicy, PolicyName, SlotOffer, Selection, Candidate } from "./policy.js";

// Settings that select and configure a policy.

export interface BalancerSettings {
  readonly policy: PolicyName;
  /** For `weighted`: weights by node ID or label. */
  readonly weights: ReadonlyMap<string, number>;
  /** For `label-aware`: preferred labels by task type. */
  readonly affinity: ReadonlyMap<string, readonly string[]>;
}

/**
 * @param random returns values in [0, 1). It need not be deterministic, because choices are made before they
 *   are proposed.
 */
export function createPolicy(settings: BalancerSettings, random: () => number): BalancerPolicy {
  switch (settings.policy) {
    case "least-loaded":
      return leastLoadedPolicy();
    case "power-of-two-choices":
      return powerOfTwoChoicesPolicy(random);
    case "weighted":
      return weightedPolicy(settings.weights);
    case "label-aware":
      return labelAwarePolicy(settings.affinity);
  }
}

// The default policy. It picks the node that would finish its work first, based on slot utilization and recent
// service time.

export function leastLoadedPolicy(): BalancerPolicy {
  const select = selectByLoad((offer) => rankingBySlots(offer, 0));
  return { name: "least-loaded", select, shareOf: shareOfSlots };
}

// Distributes work by configured weights instead of slot counts. Service time counts as in the other policies.

function weightedPolicy(weights: BalancerSettings["weights"]): BalancerPolicy {
  /** The node's own weight, or else the highest weight among its labels, or else 1. */
  const weightOf = ({ id, hello }: Candidate): number => {
    const nodeWeight = weights.get(id);
    if (nodeWeight !== undefined) return nodeWeight;
    const labelWeights = hello.labels.flatMap((label) => weights.get(label) ?? []);
    return labelWeights.length === 0 ? 1 : Math.max(...labelWeights);
  };
  return {
    name: "weighted",
    select: selectByLoad(({ worker }) => {
      const weight = weightOf(worker);
      return { rank: 0, capacity: weight, tieBreakWeight: weight };
    }),
    shareOf: (worker) => weightOf(worker) / worker.serviceTimes.overall,
  };
}

// Picks the less loaded of two random nodes (Mitzenmacher, "The Power of Two Choices in Randomized Load
// Balancing", 2001). The cost of a choice does not depend on the number of nodes.

function powerOfTwoChoicesPolicy(random: () => number): BalancerPolicy {
  const select: BalancerPolicy["select"] = ({ type }, offers) => {
    const nodes = offers.map((offer) => new RankedNode(offer, type, rankingBySlots(offer, 0)));
    return new TwoChoices(nodes, random);
  };
  return { name: "power-of-two-choices", select, shareOf: shareOfSlots };
}

class TwoChoices implements Selection {
  readonly #random: () => number;
  readonly #candidates: RankedNode[];

  constructor(nodes: RankedNode[], random: () => number) {
    this.#random = random;
    this.#candidates = nodes;
  }

  next(): SlotOffer {
    const first = this.#draw(undefined);
    if (first === undefined) throw new Error("no offer has a free slot");
    const second = this.#draw(first);
    return second !== undefined && second.currentLoad() < first.currentLoad()
      ? second.offer
      : first.offer;
  }

  /** Draws a random node with a free slot, other than `except`. Full nodes are removed when drawn. */
  #draw(except: RankedNode | undefined): RankedNode | undefined {
    for (;;) {
      // `except` is the last element, so it is outside the range drawn from.
      const count = this.#candidates.length - (except === undefined ? 0 : 1);
      if (count === 0) return undefined;
      const index = Math.floor(this.#random() * count);
      const drawn = this.#candidates[index];
      if (drawn === undefined) throw new Error("random numbers must be in [0, 1)");
      const isFree = drawn.offer.freeSlots > 0;
      if (isFree && except !== undefined) return drawn;
      const last = this.#candidates.length - 1;
      if (isFree) {
        this.#swap(index, last);
        return drawn;
      }
      this.#swap(index, count - 1);
      this.#swap(count - 1, last);
      this.#candidates.pop();
    }
  }

  #swap(index: number, otherIndex: number): void {
    const [first, second] = [this.#candidates[index], this.#candidates[otherIndex]];
    if (first === undefined || second === undefined) return;
    this.#candidates[index] = second;
    this.#candidates[otherIndex] = first;
  }
}

// Keeps labelled nodes free for the tasks that need them. A task goes to the node with the fewest labels beyond
// those it requires. A type can also prefer labels that it does not require. These are only preferences, and a
// task never waits for a better node.

/** Larger than any label count, so a type's preferred nodes rank ahead of all others. */
const NON_PREFERRED_PENALTY = 1_000;

function labelAwarePolicy(affinity: BalancerSettings["affinity"]): BalancerPolicy {
  const select = selectByLoad((offer, { type, requires }) => {
    const preferredLabels = affinity.get(type) ?? [];
    const { labels } = offer.worker.hello;
    const extraLabels = labels.filter(
      (label) => !requires.includes(label) && !preferredLabels.includes(label),
    );
    const isPreferred =
      preferredLabels.length === 0 || preferredLabels.some((label) => labels.includes(label));
    return rankingBySlots(offer, extraLabels.length + (isPreferred ? 0 : NON_PREFERRED_PENALTY));
  });
  // Shares are not enforced, because this policy deliberately gives less work to a node that it keeps free.
  return { name: "label-aware", select, shareOf: () => undefined };
}
