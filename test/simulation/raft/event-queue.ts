// Implements virtual time with a binary heap of events. Simultaneous events run in scheduling order, so that a
// run does not depend on the host.

/** Virtual time since the start of the run, in whole microseconds. */
export type TimeUs = number;

export const US_PER_MS = 1_000;
export const US_PER_S = 1_000_000;

interface ScheduledEvent {
  readonly at: TimeUs;
  readonly order: number;
  readonly run: () => void;
}

export class EventQueue {
  #now: TimeUs = 0;
  #order = 0;
  readonly #heap: ScheduledEvent[] = [];

  get now(): TimeUs {
    return this.#now;
  }

  get size(): number {
    return this.#heap.length;
  }

  /** Number of events that have been scheduled so far. */
  get scheduled(): number {
    return this.#order;
  }

  /** Calls `run` after a virtual delay. A negative delay counts as 0. */
  after(delayUs: number, run: () => void): void {
    const at = this.#now + Math.max(0, Math.floor(delayUs));
    this.#order += 1;
    const event = { at, order: this.#order, run };
    const heap = this.#heap;
    let position = heap.length;
    heap.push(event);
    while (position > 0) {
      const parentPosition = (position - 1) >>> 1;
      const parent = heap[parentPosition];
      if (parent === undefined || isBefore(parent, event)) break;
      heap[position] = parent;
      position = parentPosition;
    }
    heap[position] = event;
  }

  /** Calls `run` after each interval, for the rest of the simulation. */
  every(intervalUs: number, run: () => void): void {
    this.after(intervalUs, () => {
      run();
      this.every(intervalUs, run);
    });
  }

  /** Runs the next event if it is due by `until`. Otherwise advances time to `until` and returns false. */
  runNext(until: TimeUs): boolean {
    const first = this.#heap[0];
    if (first === undefined || first.at > until) {
      this.#now = Math.max(this.#now, until);
      return false;
    }
    const last = this.#heap.pop();
    if (last !== undefined && this.#heap.length > 0) this.#siftDown(last);
    this.#now = first.at;
    first.run();
    return true;
  }

  #siftDown(event: ScheduledEvent): void {
    const heap = this.#heap;
    let position = 0;
    for (;;) {
      let childPosition = 2 * position + 1;
      let child = heap[childPosition];
      if (child === undefined) break;
      const right = heap[childPosition + 1];
      if (right !== undefined && isBefore(right, child)) {
        childPosition += 1;
        child = right;
      }
      if (isBefore(event, child)) break;
      heap[position] = child;
      position = childPosition;
    }
    heap[position] = event;
  }
}

const isBefore = (left: ScheduledEvent, right: ScheduledEvent): boolean =>
  left.at < right.at || (left.at === right.at && left.order < right.order);
