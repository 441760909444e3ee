// The built-in load balancing policies.
import { FairShare } from "../controls/queue-gates.js";
import {
  rankBySlots,
  LoadSelection,
  shareOfSlots,
  RankedNode,
  rankingBySlots,
} from "./load-selection.js";
import type {
  BalancerPolicy,
  PolicyName,
  TaskRequirements,
  SlotOffer,
  Selection,
  Candidate,
} from "./policy.js";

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
      return new LeastLoadedPolicy();
    case "power-of-two-choices":
      return new PowerOfTwoChoicesPolicy(random);
    case "weighted":
      return new WeightedPolicy(settings.weights);
    case "label-aware":
      return new LabelAwarePolicy(settings.affinity);
  }
}

// The default policy. It picks the node that would finish its work first, based on slot utilization and recent
// service time.

export class LeastLoadedPolicy implements BalancerPolicy {
  readonly name = "least-loaded";
  readonly shareOf = shareOfSlots;
  readonly #roundRobin = new FairShare();

  select({ type }: TaskRequirements, offers: readonly SlotOffer[]): Selection {
    return new LoadSelection(
      offers.map((offer) => rankBySlots(offer, type)),
      this.#roundRobin,
    );
  }
}

// Distributes work by configured weights instead of slot counts. Service time counts as in the other policies.

class WeightedPolicy implements BalancerPolicy {
  readonly #weights: ReadonlyMap<string, number>;
  readonly name = "weighted";
  readonly #roundRobin = new FairShare();

  /** @param weights positive weights by node ID or label */
  constructor(weights: ReadonlyMap<string, number>) {
    this.#weights = weights;
  }

  select({ type }: TaskRequirements, offers: readonly SlotOffer[]): Selection {
    const nodes = offers.map((offer) => {
      const weight = this.#weightOf(offer.worker);
      return new RankedNode(offer, type, { rank: 0, capacity: weight, tieBreakWeight: weight });
    });
    return new LoadSelection(nodes, this.#roundRobin);
  }

  /** Based on the node's weight and speed. */
  shareOf(worker: Candidate): number {
    return this.#weightOf(worker) / worker.serviceTimes.overall;
  }

  /** The node's own weight, or else the highest weight among its labels, or else 1. */
  #weightOf({ id, hello }: Candidate): number {
    const nodeWeight = this.#weights.get(id);
    if (nodeWeight !== undefined) return nodeWeight;
    const labelWeights = hello.labels.flatMap((label) => this.#weights.get(label) ?? []);
    return labelWeights.length === 0 ? 1 : Math.max(...labelWeights);
  }
}

// Picks the less loaded of two random nodes (Mitzenmacher, "The Power of Two Choices in Randomized Load
// Balancing", 2001). The cost of a choice does not depend on the number of nodes.

class PowerOfTwoChoicesPolicy implements BalancerPolicy {
  readonly #random: () => number;
  readonly name = "power-of-two-choices";
  readonly shareOf = shareOfSlots;

  /** @param random in [0, 1) */
  constructor(random: () => number) {
    this.#random = random;
  }

  select({ type }: TaskRequirements, offers: readonly SlotOffer[]): Selection {
    return new TwoChoices(
      offers.map((offer) => rankBySlots(offer, type)),
      this.#random,
    );
  }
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

class LabelAwarePolicy implements BalancerPolicy {
  readonly #affinity: ReadonlyMap<string, readonly string[]>;
  readonly name = "label-aware";
  readonly #roundRobin = new FairShare();

  /** @param affinity preferred node labels by task type */
  constructor(affinity: ReadonlyMap<string, readonly string[]>) {
    this.#affinity = affinity;
  }

  select(requirements: TaskRequirements, offers: readonly SlotOffer[]): Selection {
    const nodes = offers.map((offer) => {
      const ranking = rankingBySlots(offer, this.#rankOf(offer, requirements));
      return new RankedNode(offer, requirements.type, ranking);
    });
    return new LoadSelection(nodes, this.#roundRobin);
  }

  /** Shares are not enforced, because this policy deliberately gives less work to a node that it keeps free. */
  shareOf(): undefined {
    return undefined;
  }

  #rankOf({ worker }: SlotOffer, { type, requires }: TaskRequirements): number {
    const preferredLabels = this.#affinity.get(type) ?? [];
    const { labels } = worker.hello;
    const extraLabels = labels.filter(
      (label) => !requires.includes(label) && !preferredLabels.includes(label),
    );
    const isPreferred =
      preferredLabels.length === 0 || preferredLabels.some((label) => labels.includes(label));
    return extraLabels.length + (isPreferred ? 0 : NON_PREFERRED_PENALTY);
  }
}
