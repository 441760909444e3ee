// Passes outcomes to the handler in an order that every replay repeats.
//
// Outcomes are delivered one at a time, and the handler's microtasks run to completion in between:
// 1. Responses to requests, such as ctx.submit, in call order. They are not stored, so all else waits for them.
// 2. Stored outcomes, by their position in the task's steps.
// A race therefore keeps its winner, and children of parallel branches keep their numbers.
import { runInThisContext } from "node:vm";
import type { Call } from "./call-record.js";

/** An outcome that waits to be delivered. */
export interface Turn {
  readonly call: Call;
  /** The sort key for delivery. */
  readonly order: number;
  /**
   * The position at which the outcome is stored. The handler made the calls recorded up to there before it
   * received the outcome.
   */
  readonly position: number;
  /** When an earlier run stored it, in log time. */
  readonly atMs?: number | undefined;
  /** See `RestoredError.loss`. */
  readonly loss?: (() => string | undefined) | undefined;
}

export interface TurnPolicy {
  isWithheld(turn: Turn): boolean;
  /** Whether the turn may be delivered while an earlier one is withheld. */
  mayOvertake(turn: Turn): boolean;
  onDelivered(turn: Turn): void;
  /** Called when nothing more can be delivered and the handler's microtasks have run. */
  onIdle(withheld: readonly Turn[]): void;
}

/**
 * Captured from the main context, because Jest can fake `process.nextTick` in its sandbox before this module
 * loads.
 */
const nextTick = runInThisContext("process.nextTick") as (callback: () => void) => void;

export class Turns {
  readonly #policy: TurnPolicy;
  readonly #isPaused: () => boolean;
  /** The next to be delivered is at the end. */
  readonly #turns: (Turn & { readonly deliver: () => void })[] = [];
  /** Requests that have a response, by their number. */
  readonly #responses = new Map<number, () => void>();
  #requestsMade = 0;
  #requestsDelivered = 0;
  #isScheduled = false;
  #isInTurn = false;
  #turnCount = 0;

  constructor(policy: TurnPolicy, isPaused: () => boolean) {
    this.#policy = policy;
    this.#isPaused = isPaused;
  }

  /** The number of turns so far. */
  get number(): number {
    return this.#turnCount;
  }

  /**
   * Called when the handler makes a call. Returns false if an outcome or an earlier call in the same run of
   * microtasks triggered it, and true if something else did, such as a timer or I/O.
   */
  enter(): boolean {
    if (this.#isInTurn) return false;
    this.#begin();
    return true;
  }

  /** Settles as `work` does, after all earlier requests. */
  async request<Value>(work: () => Promise<Value>): Promise<Value> {
    const number = this.#requestsMade;
    this.#requestsMade += 1;
    try {
      return await work();
    } finally {
      await new Promise<void>((deliver) => {
        this.#responses.set(number, deliver);
        this.schedule();
      });
    }
  }

  /** Resolves when the outcome may reach the handler. */
  waitForTurn(turn: Turn): Promise<void> {
    return new Promise((deliver) => {
      const index = this.#turns.findIndex(({ order }) => order <= turn.order);
      this.#turns.splice(index < 0 ? this.#turns.length : index, 0, { ...turn, deliver });
      this.schedule();
    });
  }

  /** Call it when the policy may no longer withhold an outcome. */
  schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    // A tick that a microtask requests runs once the microtask queue is empty.
    void Promise.resolve().then(() => nextTick(() => this.#deliverNext()));
  }

  #begin(): void {
    this.#isInTurn = true;
    this.#turnCount += 1;
    this.schedule();
  }

  #deliverNext(): void {
    this.#isScheduled = false;
    this.#isInTurn = false;
    if (this.#isPaused()) return;
    const deliver =
      this.#requestsDelivered < this.#requestsMade ? this.#takeResponse() : this.#takeTurn();
    if (deliver === undefined) return;
    deliver();
    this.#begin();
  }

  #takeResponse(): (() => void) | undefined {
    const deliver = this.#responses.get(this.#requestsDelivered);
    if (this.#responses.delete(this.#requestsDelivered)) this.#requestsDelivered += 1;
    return deliver;
  }

  #takeTurn(): (() => void) | undefined {
    const index = this.#turns.findLastIndex(
      (turn, at) =>
        (at === this.#turns.length - 1 || this.#policy.mayOvertake(turn)) &&
        !this.#policy.isWithheld(turn),
    );
    const [turn] = index < 0 ? [] : this.#turns.splice(index, 1);
    if (turn === undefined) this.#policy.onIdle(this.#turns);
    else this.#policy.onDelivered(turn);
    return turn?.deliver;
  }
}
