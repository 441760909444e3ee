// The built-in load balancing policies.
import { FairShare } from "../controls/queue-gates.js";
import {
  bySlots,
  LoadSelection,
  shareOfSlots,
  Contestant,
  standingBySlots,
} from "./load-selection.js";
import type { BalancerPolicy, PolicyName, Need, Opening, Selection, Candidate } from "./policy.js";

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
  readonly #turns = new FairShare();

  select({ type }: Need, openings: readonly Opening[]): Selection {
    return new LoadSelection(
      openings.map((opening) => bySlots(opening, type)),
      this.#turns,
    );
  }
}

// Distributes work by configured weights instead of slot counts. Service time counts as in the other policies.

class WeightedPolicy implements BalancerPolicy {
  readonly #weights: ReadonlyMap<string, number>;
  readonly name = "weighted";
  readonly #turns = new FairShare();

  /** @param weights positive weights by node ID or label */
  constructor(weights: ReadonlyMap<string, number>) {
    this.#weights = weights;
  }

  select({ type }: Need, openings: readonly Opening[]): Selection {
    const contestants = openings.map((opening) => {
      const weight = this.#weightOf(opening.worker);
      return new Contestant(opening, type, { rank: 0, capacity: weight, turns: weight });
    });
    return new LoadSelection(contestants, this.#turns);
  }

  /** Based on the node's weight and speed. */
  shareOf(worker: Candidate): number {
    return this.#weightOf(worker) / worker.pace.overall;
  }

  /** The node's own weight, or else the highest weight among its labels, or else 1. */
  #weightOf({ id, hello }: Candidate): number {
    const own = this.#weights.get(id);
    if (own !== undefined) return own;
    const ofLabels = hello.labels.flatMap((label) => this.#weights.get(label) ?? []);
    return ofLabels.length === 0 ? 1 : Math.max(...ofLabels);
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

  select({ type }: Need, openings: readonly Opening[]): Selection {
    return new TwoChoices(
      openings.map((opening) => bySlots(opening, type)),
      this.#random,
    );
  }
}

class TwoChoices implements Selection {
  readonly #random: () => number;
  readonly #open: Contestant[];

  constructor(contestants: Contestant[], random: () => number) {
    this.#random = random;
    this.#open = contestants;
  }

  next(): Opening {
    const first = this.#draw(undefined);
    if (first === undefined) throw new Error("no opening has a free slot");
    const second = this.#draw(first);
    return second !== undefined && second.loadNow() < first.loadNow()
      ? second.opening
      : first.opening;
  }

  /** Draws a random node with a free slot, other than `except`. Full nodes are removed when drawn. */
  #draw(except: Contestant | undefined): Contestant | undefined {
    for (;;) {
      // `except` is the last element, so it is outside the range drawn from.
      const count = this.#open.length - (except === undefined ? 0 : 1);
      if (count === 0) return undefined;
      const at = Math.floor(this.#random() * count);
      const drawn = this.#open[at];
      if (drawn === undefined) throw new Error("random numbers must be in [0, 1)");
      const isFree = drawn.opening.freeSlots > 0;
      if (isFree && except !== undefined) return drawn;
      const last = this.#open.length - 1;
      if (isFree) {
        this.#swap(at, last);
        return drawn;
      }
      this.#swap(at, count - 1);
      this.#swap(count - 1, last);
      this.#open.pop();
    }
  }

  #swap(at: number, other: number): void {
    const [one, two] = [this.#open[at], this.#open[other]];
    if (one === undefined || two === undefined) return;
    this.#open[at] = two;
    this.#open[other] = one;
  }
}

// Keeps labelled nodes free for the tasks that need them. A task goes to the node with the fewest labels beyond
// those it requires. A type can also prefer labels that it does not require. These are only preferences, and a
// task never waits for a better node.

/** Larger than any label count, so a type's preferred nodes rank ahead of all others. */
const NOT_AFFINE = 1_000;

class LabelAwarePolicy implements BalancerPolicy {
  readonly #affinity: ReadonlyMap<string, readonly string[]>;
  readonly name = "label-aware";
  readonly #turns = new FairShare();

  /** @param affinity preferred node labels by task type */
  constructor(affinity: ReadonlyMap<string, readonly string[]>) {
    this.#affinity = affinity;
  }

  select(need: Need, openings: readonly Opening[]): Selection {
    const contestants = openings.map((opening) => {
      const standing = standingBySlots(opening, this.#rankOf(opening, need));
      return new Contestant(opening, need.type, standing);
    });
    return new LoadSelection(contestants, this.#turns);
  }

  /** Shares are not enforced, because this policy deliberately gives less work to a node that it keeps free. */
  shareOf(): undefined {
    return undefined;
  }

  #rankOf({ worker }: Opening, { type, requires }: Need): number {
    const wanted = this.#affinity.get(type) ?? [];
    const { labels } = worker.hello;
    const others = labels.filter((label) => !requires.includes(label) && !wanted.includes(label));
    const isAffine = wanted.length === 0 || wanted.some((label) => labels.includes(label));
    return others.length + (isAffine ? 0 : NOT_AFFINE);
  }
}
