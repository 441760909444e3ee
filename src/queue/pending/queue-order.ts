// The order in which the queues of one priority start their tasks. It outlives a scheduling round, which therefore
// takes time only for the queues that have changed or that it examines.
import type { FairShare } from "./fair-share.js";
import type { Line } from "./line.js";
import { MinHeap } from "./min-heap.js";

/** A queue's lines that use no named limit. */
export interface QueueCandidate {
  readonly queue: string;
  /** A line is removed once it has nothing more to start in this round. */
  readonly lines: Set<Line>;
  /** The queue's virtual time, as in stride scheduling. The lowest goes first. */
  pass: number;
  /** The sequence of its next task, which breaks ties between equal shares. */
  firstSequence: number;
}

export class QueueOrder {
  readonly #linesByQueue: ReadonlyMap<string, ReadonlySet<Line>>;
  readonly #share: FairShare;
  readonly #candidates = new Map<string, QueueCandidate>();
  /** May also hold candidates that have been replaced. */
  #heap = new MinHeap<QueueCandidate>([], isBefore);
  readonly #changed = new Set<string>();

  constructor(linesByQueue: ReadonlyMap<string, ReadonlySet<Line>>, share: FairShare) {
    this.#linesByQueue = linesByQueue;
    this.#share = share;
  }

  /** Call when the queue has gained or lost a line, or when the next task of one may have changed. */
  markChanged(queue: string): void {
    if (this.#linesByQueue.has(queue)) this.#changed.add(queue);
    else {
      this.#changed.delete(queue);
      this.#candidates.delete(queue);
    }
  }

  startRound(): void {
    for (const queue of this.#changed) {
      const lines = new Set(this.#linesByQueue.get(queue));
      for (const line of lines) if (line.uses !== undefined) lines.delete(line);
      const pass = this.#share.passOf(queue);
      const candidate = { queue, lines, pass, firstSequence: firstSequenceOf(lines) };
      this.#candidates.set(queue, candidate);
      this.#heap.push(candidate);
    }
    this.#changed.clear();
    if (this.#heap.size > 2 * this.#candidates.size)
      this.#heap = new MinHeap([...this.#candidates.values()], isBefore);
  }

  /** The queue whose turn it is. The round may change it, because the next one gets a new candidate. */
  first(): QueueCandidate | undefined {
    for (let first = this.#heap.first(); first !== undefined; first = this.#heap.first()) {
      if (this.#candidates.get(first.queue) === first) {
        this.#changed.add(first.queue);
        return first;
      }
      this.#heap.removeFirst();
    }
    return undefined;
  }

  /** Skips the first queue for the rest of the round. */
  skipFirst(): void {
    this.#heap.removeFirst();
  }

  /** Moves the first queue back, after it has had its turn. */
  requeue(first: QueueCandidate): void {
    first.pass = this.#share.passOf(first.queue);
    first.firstSequence = firstSequenceOf(first.lines);
    this.#heap.fixFirst();
  }
}

function isBefore(a: QueueCandidate, b: QueueCandidate): boolean {
  return a.pass === b.pass ? a.firstSequence < b.firstSequence : a.pass < b.pass;
}

function firstSequenceOf(lines: Iterable<Line>): number {
  let first = Infinity;
  for (const line of lines) first = Math.min(first, line.firstSequence);
  return first;
}
