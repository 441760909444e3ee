// Passes outcomes to the handler in an order that every replay repeats.
//
// Outcomes are delivered one per *turn*, which lasts until the handler's microtasks have run:
// 1. Responses to requests, such as ctx.submit, in call order. They are not stored, so all else waits for them.
// 2. The outcomes of the steps and waits that the handler has asked for, by their position in the task's steps.
// A race therefore keeps its winner, and children of parallel branches keep their numbers.
import { afterMicrotasks } from "../builtins.js";
import type { ThreadRuns } from "../steps/thread-runs.js";
import type { Call } from "./calls.js";

/** An outcome that waits to be delivered. */
export interface Turn {
  readonly call: Call;
  readonly order: number;
  readonly deliver: () => void;
  /** It waits for the winner of a race. See races.ts. */
  isHeld?: boolean;
  /** Whether it waits for the outcome that preceded it. Set only in a strict replay; see outcome-order.ts. */
  isEarly?: boolean | undefined;
}

/** A request whose response has not reached the handler. */
interface Request {
  readonly number: number;
  /** In a workflow, it is the same in every run. */
  readonly id: string;
  /** Set once it has its response. */
  deliver?: () => void;
}

/** Lets a workflow record the order of responses, and repeat it. */
export interface ResponseOrder {
  /** Whether this response may come next. */
  isDue(id: string): boolean;
  onResponse(id: string): void;
}

export function endOfMicrotasks(): Promise<void> {
  return new Promise(afterMicrotasks);
}

export class Turns {
  /** The next to be delivered is at the end. */
  readonly waiting: Turn[] = [];
  /** The number of turns so far. */
  number = 0;
  /** Whether an outcome started the current turn, rather than a native timer or I/O. */
  isPrompted = false;
  isInTurn = false;
  responseOrder: ResponseOrder | undefined;
  readonly #betweenTurns: () => void;
  readonly #thread: Pick<ThreadRuns, "deliveries">;
  /** By their number. */
  readonly #requests = new Map<number, Request>();
  #requestsMade = 0;
  #firstRequest = 0;
  #isScheduled = false;
  #isDelivering = false;

  /** @param betweenTurns is called when the next turn may start */
  constructor(betweenTurns: () => void, thread: Pick<ThreadRuns, "deliveries">) {
    this.#betweenTurns = betweenTurns;
    this.#thread = thread;
  }

  get hasRequests(): boolean {
    return this.#nextRequest !== undefined;
  }

  /** Called when the handler is active. Starts a turn unless one is in progress. */
  enter(isPrompted = false): void {
    if (this.isInTurn) return;
    this.isInTurn = true;
    this.isPrompted = isPrompted;
    this.number += 1;
    this.schedule();
  }

  /** Settles as `work` does, after all earlier requests. */
  async request<Value>(id: string, work: () => Promise<Value>): Promise<Value> {
    const request: Request = { number: this.#requestsMade, id };
    this.#requestsMade += 1;
    this.#requests.set(request.number, request);
    try {
      return await work();
    } finally {
      await new Promise<void>((deliver) => {
        request.deliver = deliver;
        this.schedule();
      });
    }
  }

  /** Resolves when the outcome may reach the handler. */
  waitForTurn(call: Call, order: number): Promise<void> {
    return new Promise((deliver) => {
      const index = this.waiting.findIndex((turn) => turn.order <= order);
      this.waiting.splice(index < 0 ? this.waiting.length : index, 0, { call, order, deliver });
      this.schedule();
    });
  }

  schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    afterMicrotasks(() => {
      if (this.#isDelivering) this.#thread.deliveries -= 1;
      this.#isScheduled = this.isInTurn = this.#isDelivering = false;
      this.#betweenTurns();
    });
  }

  /** Delivers the next response, or `turn` if no request is in flight. */
  deliver(turn: Turn | undefined): void {
    const request = this.#nextRequest;
    if (request !== undefined) {
      if (request.deliver === undefined) return;
      this.#requests.delete(request.number);
      this.responseOrder?.onResponse(request.id);
      request.deliver();
    } else {
      if (turn === undefined) return;
      this.waiting.splice(this.waiting.lastIndexOf(turn), 1);
      turn.deliver();
    }
    this.#isDelivering = true;
    this.#thread.deliveries += 1;
    this.enter(true);
  }

  get #nextRequest(): Request | undefined {
    for (let number = this.#firstRequest; number < this.#requestsMade; number += 1) {
      const request = this.#requests.get(number);
      if (request !== undefined && this.responseOrder?.isDue(request.id) !== false) return request;
      if (request === undefined && number === this.#firstRequest) this.#firstRequest += 1;
    }
    return undefined;
  }
}
