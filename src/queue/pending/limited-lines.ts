// The lines of one priority that use named limits, during one scheduling round. Their keys take turns across queues and
// types, because the limit is what they compete for. Starts of other tasks do not affect those turns.
import { NO_KEY, usesSameLimits } from "../task/backlog-query.js";
import type { PendingTask } from "../task/pending-task.js";
import type { Line } from "./line.js";
import { MinHeap } from "./min-heap.js";
import type { Flow } from "./round-robin.js";

/** A task that can start, and the flow whose turn it would use. */
export interface Turn {
  readonly line: Line;
  readonly flow: Flow;
  readonly task: PendingTask;
}

export class LimitedLines {
  readonly #lines: readonly Line[];
  /** By the ticket that each line's first flow had when it was last examined. Tickets only increase. */
  readonly #waiting: MinHeap<{ readonly line: Line; ticket: number }>;

  constructor(lines: readonly Line[]) {
    this.#lines = lines;
    const waiting = lines.map((line) => ({ line, ticket: 0 }));
    this.#waiting = new MinHeap(waiting, (a, b) => a.ticket < b.ticket);
  }

  /** The earliest turn that the limits admit. A line that cannot start its task is skipped for the rest of the round. */
  next(
    nextFlow: (line: Line) => Flow | undefined,
    isAdmitted: (turn: Turn) => boolean,
  ): Turn | undefined {
    const waiting = this.#waiting;
    for (let first = waiting.first(); first !== undefined; first = waiting.first()) {
      const { line } = first;
      const flow = nextFlow(line);
      const task = flow?.tasks.first();
      if (flow === undefined || task === undefined) waiting.removeFirst();
      else if (flow.ticket !== first.ticket) {
        first.ticket = flow.ticket;
        waiting.fixFirst();
      } else if (isAdmitted({ line, flow, task })) return { line, flow, task };
      else waiting.removeFirst();
    }
    return undefined;
  }

  /**
   * The lines in which the key waits for the same limits, in the order of its turns. They share the key's turn, and
   * must keep that order. Tasks without a key have no tenant in common, so each of their lines has its own turn.
   */
  sharingTurn(line: Line, key: string): Line[] {
    if (key === NO_KEY) return [];
    return this.#lines
      .filter((other) => other.ticketOf(key) > 0 && usesSameLimits(other, line))
      .sort((a, b) => a.ticketOf(key) - b.ticketOf(key));
  }
}
