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

// From the settings to the policy that they name.

export interface BalancerSettings {
  readonly policy: PolicyName;
  /** For `weighted`: by the id of a node or one of its labels. */
  readonly weights: ReadonlyMap<string, number>;
  /** For `label-aware`: labels by type of task. */
  readonly affinity: ReadonlyMap<string, readonly string[]>;
}

/** @param random in [0, 1); choices are made before they are proposed, so it need not be the same anywhere */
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

// The default: the node that would be through with its work first, by the share of its slots that is
// taken and by how long it takes of late.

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

// Nodes get work by weights that the operator sets for them, whatever their slots are; what a node
// takes for it counts as everywhere.

class WeightedPolicy implements BalancerPolicy {
  readonly #weights: ReadonlyMap<string, number>;
  readonly name = "weighted";
  readonly #turns = new FairShare();

  /** @param weights by the id of a node or one of its labels, each above 0 */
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

  /** By the weight and the speed of the node. */
  shareOf(worker: Candidate): number {
    return this.#weightOf(worker) / worker.pace.overall;
  }

  /** That of the node itself, else the highest of its labels, else 1. */
  #weightOf({ id, hello }: Candidate): number {
    const own = this.#weights.get(id);
    if (own !== undefined) return own;
    const ofLabels = hello.labels.flatMap((label) => this.#weights.get(label) ?? []);
    return ofLabels.length === 0 ? 1 : Math.max(...ofLabels);
  }
}

// Two nodes at random, and the less loaded of them (Mitzenmacher, "The Power of Two Choices in
// Randomized Load Balancing", 2001): a choice costs the same however many nodes there are.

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

  /** One with a free slot, other than `except`; those that are found full are never drawn again. */
  #draw(except: Contestant | undefined): Contestant | undefined {
    for (;;) {
      // The one that is not to be drawn stands last, outside of what is drawn from.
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

// Nodes with labels are kept free for the tasks that need them: a task goes to the node with the fewest
// labels beside those that it asks for. Types may be drawn to nodes with a label, without a need for it.
// Nothing waits for that: where only a node with other labels has a free slot, it gets the task.

/** More than a node has labels: a type's own nodes come before all others. */
const NOT_AFFINE = 1_000;

class LabelAwarePolicy implements BalancerPolicy {
  readonly #affinity: ReadonlyMap<string, readonly string[]>;
  readonly name = "label-aware";
  readonly #turns = new FairShare();

  /** @param affinity labels of the nodes that tasks of a type should go to, by type */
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

  /** No shares are kept: a node that is kept free gets less than its share on purpose. */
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
