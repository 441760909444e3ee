// The pending tasks of one key in one line, and the rotation in which such flows take turns.
import { Fifo } from "./fifo.js";

/** The cursor of a flow that must be read from its beginning. */
export const UNREAD = -1;
/** The cursor of a flow that has all its tasks in memory. */
export const COMPLETE = Infinity;

export class Flow {
  readonly tasks = new Fifo();
  /** "ready": in the rotation. "blocked": at a per-key limit. "closed": no longer in its line. */
  state: "empty" | "ready" | "blocked" | "closed" = "empty";
  /** The newest entry that made one of its tasks pending. */
  newestIndex = 0;
  /** The Redis index at which a read found no further tasks. */
  exhaustedIndex = -1;
  /** Orders ready flows across lines: the lowest has waited longest for its turn. */
  ticket = 0;
  previous: Flow | undefined;
  next: Flow | undefined;

  /** @param cursor every pending task of the flow up to this sequence is in `tasks` */
  constructor(
    readonly key: string,
    public cursor: number,
  ) {}

  get firstSequence(): number {
    return this.tasks.first()?.sequence ?? Infinity;
  }
}

/** A doubly linked list, so that a turn takes constant time for any number of keys. */
export class Rotation {
  #first: Flow | undefined;
  #last: Flow | undefined;

  get first(): Flow | undefined {
    return this.#first;
  }

  append(flow: Flow): void {
    flow.previous = this.#last;
    if (this.#last === undefined) this.#first = flow;
    else this.#last.next = flow;
    this.#last = flow;
  }

  remove(flow: Flow): void {
    const { previous, next } = flow;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    flow.previous = undefined;
    flow.next = undefined;
  }
}
