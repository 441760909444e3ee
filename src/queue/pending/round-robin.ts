// The order in which the flows of one line take turns. Ready flows form a doubly linked list, so that a turn
// takes constant time for any number of keys. A flow at a per-key limit leaves the list until it is unblocked.
import { MinHeap } from "./min-heap.js";
import type { Place } from "../task/pending-task.js";
import { Fifo } from "./fifo.js";

/** Shared by all lines, so that their flows can be compared by `Flow.ticket`. */
export interface TicketCounter {
  lastTicket: number;
}

export class RoundRobin {
  readonly #tickets: TicketCounter;
  readonly #onChange: () => void;
  #first: Flow | undefined;
  #last: Flow | undefined;
  #blockedCount = 0;
  /** Flows that are blocked by their rate limit. May still list flows that were closed. */
  readonly #throttled = new MinHeap<{ flow: Flow; untilMs: number }>(
    [],
    (a, b) => a.untilMs < b.untilMs,
  );

  constructor(tickets: TicketCounter, onChange: () => void) {
    this.#onChange = onChange;
    this.#tickets = tickets;
  }

  /** The flow whose turn it is. */
  get first(): Flow | undefined {
    return this.#first;
  }

  get blockedCount(): number {
    return this.#blockedCount;
  }

  get throttledCount(): number {
    return this.#throttled.size;
  }

  /** When the next throttled flow may start a task. */
  get wakesAtMs(): number {
    return this.#throttled.first()?.untilMs ?? Infinity;
  }

  /** A flow that is set to "ready" goes to the back of the list, even if it was already ready. */
  setState(flow: Flow, state: Flow["state"]): void {
    if (flow.state === "ready") this.#unlink(flow);
    if (flow.state === "blocked") this.#blockedCount -= 1;
    flow.state = state;
    flow.startsInTurn = 0;
    if (state === "blocked") this.#blockedCount += 1;
    if (state === "ready") this.#append(flow);
    this.#onChange();
  }

  /** Schedules a blocked flow to be unblocked at `untilMs`. */
  throttle(flow: Flow, untilMs: number): void {
    this.#throttled.push({ flow, untilMs });
  }

  unblock(flow: Flow): void {
    if (flow.state === "blocked") this.setState(flow, flow.tasks.size > 0 ? "ready" : "empty");
  }

  /** Unblocks the throttled flows that are due. */
  wake(nowMs: number): void {
    const throttled = this.#throttled;
    for (let next = throttled.first(); next && next.untilMs <= nowMs; next = throttled.first()) {
      throttled.removeFirst();
      this.unblock(next.flow);
    }
  }

  #append(flow: Flow): void {
    this.#tickets.lastTicket += 1;
    flow.ticket = this.#tickets.lastTicket;
    flow.previous = this.#last;
    if (this.#last === undefined) this.#first = flow;
    else this.#last.next = flow;
    this.#last = flow;
  }

  #unlink(flow: Flow): void {
    const { previous, next } = flow;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    flow.previous = undefined;
    flow.next = undefined;
  }
}

// A flow, as in fair queuing: the pending tasks of one line that share a concurrency key, or have none.

/** The cursor of a flow that must be read from its beginning. */
export const UNREAD = -1;
/** The cursor of a flow that has all its tasks in memory. */
export const COMPLETE = Infinity;

export class Flow {
  readonly tasks = new Fifo();
  /** "empty": no task can start. "ready": in the round robin. "blocked": at a per-key limit. "closed": no longer in its line. */
  state: "empty" | "ready" | "blocked" | "closed" = "empty";
  /** Index of the newest entry that made one of its tasks pending. */
  newestIndex = 0;
  /** The Redis index at which a read found no further tasks. */
  exhaustedIndex = -1;
  /** Orders ready flows across lines: the lowest has waited longest for its turn. */
  ticket = 0;
  /** The tasks that its key has started in the current turn. A key with a weight starts that many. */
  startsInTurn = 0;
  /** Its neighbours in the round robin. */
  previous: Flow | undefined;
  next: Flow | undefined;

  /** @param cursor every pending task of the flow up to this place is in `tasks` */
  constructor(
    readonly key: string,
    public cursor: Place,
  ) {}

  get firstSequence(): number {
    return this.tasks.first()?.sequence ?? Infinity;
  }
}
