// Groups one scheduling turn's free slots by task requirements, so that nodes are filtered once per group
// instead of once per task.
import type { Line } from "../pending/line.js";
import {
  type Candidate,
  fits,
  type BalancerPolicy,
  type Need,
  type Opening,
  type Selection,
  takesQueue,
} from "./policy.js";

interface Choice {
  readonly type: string;
  /** Offers that may have a free slot. Full ones are removed lazily. */
  readonly openings: Opening[];
  selection: Selection | undefined;
}

class Openings {
  readonly #openings: readonly Opening[];
  readonly #policy: BalancerPolicy;
  /** Groups that require no labels, by type. */
  readonly #byType = new Map<string, Choice>();
  /** Groups that require labels, by type and labels. Many lines may share one group. */
  readonly #byNeed = new Map<string, Choice>();
  /** A cache of `#byNeed`, keyed by array identity. Each line passes the same array every time. */
  readonly #byList = new Map<Line["requires"], Choice>();
  #freeSlots = 0;

  /** @param openings each with a free slot */
  constructor(openings: readonly Opening[], policy: BalancerPolicy) {
    this.#openings = openings;
    this.#policy = policy;
    for (const { freeSlots } of openings) this.#freeSlots += freeSlots;
  }

  /** Total free slots left in this turn. */
  get freeSlots(): number {
    return this.#freeSlots;
  }

  /** Whether a node with a free slot can run such a task. */
  has(need: Need): boolean {
    return hasFree(this.#choiceFor(need));
  }

  /** Takes a slot for a task. Requires `has(need)`. */
  take(need: Need): Candidate {
    const choice = this.#choiceFor(need);
    choice.selection ??= this.#policy.select(
      need,
      choice.openings.filter(({ freeSlots }) => freeSlots > 0),
    );
    const opening = choice.selection.next();
    opening.freeSlots -= 1;
    this.#freeSlots -= 1;
    return opening.worker;
  }

  #choiceFor(need: Need): Choice {
    const { type, requires } = need;
    if (requires.length === 0) {
      let choice = this.#byType.get(type);
      if (choice === undefined) this.#byType.set(type, (choice = this.#choice(need)));
      return choice;
    }
    const known = this.#byList.get(requires);
    if (known?.type === type) return known;
    const key = JSON.stringify([type, ...requires]);
    let choice = this.#byNeed.get(key);
    if (choice === undefined) this.#byNeed.set(key, (choice = this.#choice(need)));
    this.#byList.set(requires, choice);
    return choice;
  }

  #choice({ type, requires }: Need): Choice {
    const openings = this.#openings.filter(({ worker }) => fits(worker, type, requires));
    return { type, openings, selection: undefined };
  }
}

function hasFree({ openings }: Choice): boolean {
  while (openings.at(-1)?.freeSlots === 0) openings.pop();
  return openings.length > 0;
}

// Workers may serve only some queues, so a turn's free slots are also grouped by queue.

/** The requirements of a task, together with its queue. */
export interface QueuedNeed extends Need {
  readonly queue: string;
}

export class QueueOpenings {
  readonly #openings: readonly Opening[];
  readonly #policy: BalancerPolicy;
  /** Used for all queues if every worker serves every queue. */
  readonly #shared: Openings | undefined;
  readonly #byQueue = new Map<string, Openings>();
  #freeSlots = 0;

  /** @param openings each with a free slot */
  constructor(openings: readonly Opening[], policy: BalancerPolicy) {
    this.#openings = openings;
    this.#policy = policy;
    const isShared = openings.every(({ worker }) => worker.hello.queues.length === 0);
    if (isShared) this.#shared = new Openings(openings, policy);
    for (const { freeSlots } of openings) this.#freeSlots += freeSlots;
  }

  /** Total free slots left in this turn. */
  get freeSlots(): number {
    return this.#freeSlots;
  }

  /** Whether a worker with a free slot can run such a task. */
  has(need: QueuedNeed): boolean {
    return this.#of(need.queue).has(need);
  }

  /** Takes a slot for a task. Requires `has(need)`. */
  take(need: QueuedNeed): ReturnType<Openings["take"]> {
    this.#freeSlots -= 1;
    return this.#of(need.queue).take(need);
  }

  /** Takes a slot from a worker that the caller has chosen, if the slot is among this turn's free slots. */
  takeFrom(worker: Candidate): void {
    const opening = this.#openings.find((one) => one.worker === worker);
    if (opening === undefined || opening.freeSlots === 0) return;
    opening.freeSlots -= 1;
    this.#freeSlots -= 1;
  }

  #of(queue: string): Openings {
    if (this.#shared !== undefined) return this.#shared;
    let openings = this.#byQueue.get(queue);
    if (openings === undefined) {
      const taking = this.#openings.filter(({ worker }) => takesQueue(worker, queue));
      openings = new Openings(taking, this.#policy);
      this.#byQueue.set(queue, openings);
    }
    return openings;
  }
}
