// A flow, as in fair queuing: the pending tasks of one line that share a concurrency key, or have none.
import type { Place } from "../task/pending-task.js";
import { Fifo } from "./fifo.js";

/** The cursor of a flow that must be read from its beginning. */
export const UNREAD = -1;
/** The cursor of a flow that has all its tasks in memory. */
export const COMPLETE = Infinity;

export class Flow {
  readonly tasks = new Fifo();
  /** "ready": in the round robin. "blocked": at a per-key limit. "closed": no longer in its line. */
  state: "empty" | "ready" | "blocked" | "closed" = "empty";
  /** Index of the newest entry that made one of its tasks pending. */
  newestIndex = 0;
  /** The Redis index at which a read found no further tasks. */
  exhaustedIndex = -1;
  /** Orders ready flows across lines: the lowest has waited longest for its turn. */
  ticket = 0;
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
