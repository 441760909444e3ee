// Groups one scheduling turn's free slots by task requirements, so that nodes are filtered once per group
// instead of once per task.
import type { Line } from "../pending/line.js";
import {
  type Candidate,
  canRunTask,
  isForeign,
  type QueuedRequirements,
  type BalancerPolicy,
  type TaskRequirements,
  type SlotOffer,
  type Selection,
  servesQueue,
} from "./policy.js";

interface CandidateGroup {
  readonly type: string;
  /** Offers that may have a free slot. Full ones are removed lazily. */
  readonly offers: SlotOffer[];
  selection: Selection | undefined;
}

class OfferPool {
  readonly #offers: readonly SlotOffer[];
  readonly #policy: BalancerPolicy;
  readonly #queue: string;
  /** Groups that require no labels, by type. */
  readonly #byType = new Map<string, CandidateGroup>();
  /** Groups that require labels, by type and labels. Many lines of ready tasks may share one group. */
  readonly #byRequirements = new Map<string, CandidateGroup>();
  /** A cache of `#byRequirements`, keyed by array identity. Each line passes the same array every time. */
  readonly #byLabelArray = new Map<Line["requires"], CandidateGroup>();

  /**
   * @param offers each with a free slot
   * @param queue omit it if the pool is for all queues
   */
  constructor(offers: readonly SlotOffer[], policy: BalancerPolicy, queue = "") {
    this.#offers = offers;
    this.#policy = policy;
    this.#queue = queue;
  }

  /** Whether a node with a free slot can run such a task. */
  has(requirements: TaskRequirements): boolean {
    return hasFreeSlot(this.#groupFor(requirements).offers);
  }

  /** Takes a slot for a task. Requires `has(requirements)`. */
  take(requirements: TaskRequirements): Candidate {
    const group = this.#groupFor(requirements);
    group.selection ??= this.#policy.select(
      requirements,
      group.offers.filter(({ freeSlots }) => freeSlots > 0),
    );
    const offer = group.selection.next();
    offer.freeSlots -= 1;
    return offer.worker;
  }

  #groupFor(requirements: TaskRequirements): CandidateGroup {
    const { type, requires } = requirements;
    if (requires.length === 0) {
      let group = this.#byType.get(type);
      if (group === undefined) this.#byType.set(type, (group = this.#createGroup(requirements)));
      return group;
    }
    const known = this.#byLabelArray.get(requires);
    if (known?.type === type) return known;
    const key = JSON.stringify([type, ...requires]);
    let labelGroup = this.#byRequirements.get(key);
    if (labelGroup === undefined)
      this.#byRequirements.set(key, (labelGroup = this.#createGroup(requirements)));
    this.#byLabelArray.set(requires, labelGroup);
    return labelGroup;
  }

  #createGroup({ type, requires }: TaskRequirements): CandidateGroup {
    const offers = this.#offers.filter(
      ({ worker }) => canRunTask(worker, type, requires) && !isForeign(worker, type, this.#queue),
    );
    return { type, offers, selection: undefined };
  }
}

function hasFreeSlot(offers: SlotOffer[]): boolean {
  while (offers.at(-1)?.freeSlots === 0) offers.pop();
  return offers.length > 0;
}

// Workers may serve only some queues, so a turn's free slots are also grouped by queue.

export class QueueOfferPools {
  readonly #offers: readonly SlotOffer[];
  readonly #policy: BalancerPolicy;
  /** Used for all queues if every worker serves every queue. */
  readonly #shared: OfferPool | undefined;
  readonly #byQueue = new Map<string, OfferPool>();
  /** Offers that may have a free slot. Full ones are removed lazily. */
  readonly #open: SlotOffer[];

  /** @param offers each with a free slot */
  constructor(offers: readonly SlotOffer[], policy: BalancerPolicy) {
    this.#offers = offers;
    this.#policy = policy;
    const isShared = offers.every(
      ({ worker }) => worker.hello.queues.length === 0 && worker.foreignQueues === undefined,
    );
    if (isShared) this.#shared = new OfferPool(offers, policy);
    this.#open = [...offers];
  }

  get hasFreeSlot(): boolean {
    return hasFreeSlot(this.#open);
  }

  /** Whether a worker with a free slot can run such a task. */
  has(requirements: QueuedRequirements): boolean {
    return this.#poolFor(requirements.queue).has(requirements);
  }

  /** Takes a slot for a task. Requires `has(requirements)`. */
  take(requirements: QueuedRequirements): ReturnType<OfferPool["take"]> {
    return this.#poolFor(requirements.queue).take(requirements);
  }

  #poolFor(queue: string): OfferPool {
    if (this.#shared !== undefined) return this.#shared;
    let offers = this.#byQueue.get(queue);
    if (offers === undefined) {
      const serving = this.#offers.filter(({ worker }) => servesQueue(worker, queue));
      offers = new OfferPool(serving, this.#policy, queue);
      this.#byQueue.set(queue, offers);
    }
    return offers;
  }
}
