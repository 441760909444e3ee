// Pending tasks in the order of their places. Operations at both ends are cheap, and a task that is handed back regains
// its original position.
import { type PendingTask, type Place, placeOf } from "../task/pending-task.js";

/** Consumed slots are removed once there are this many and they make up half of the array. */
const MIN_SLOTS_TO_COMPACT = 32;

export class Fifo {
  #items: (PendingTask | undefined)[] = [];
  #head = 0;

  get size(): number {
    return this.#items.length - this.#head;
  }

  first(): PendingTask | undefined {
    return this.#items[this.#head];
  }

  last(): PendingTask | undefined {
    return this.size === 0 ? undefined : this.#items[this.#items.length - 1];
  }

  /** Returns false if a task with this place is already present. */
  insert(task: PendingTask): boolean {
    const last = this.last();
    const place = placeOf(task);
    if (last === undefined || placeOf(last) < place) {
      this.#items.push(task);
      return true;
    }
    const position = this.#lowerBound(place);
    if (this.#placeAt(position) === place) return false;
    this.#items.splice(position, 0, task);
    return true;
  }

  /** Removes the oldest task. */
  shift(): PendingTask | undefined {
    const task = this.#items[this.#head];
    if (task === undefined) return undefined;
    this.#items[this.#head] = undefined;
    this.#head += 1;
    if (this.#head >= MIN_SLOTS_TO_COMPACT && this.#head * 2 >= this.#items.length) {
      this.#items = this.#items.slice(this.#head);
      this.#head = 0;
    }
    return task;
  }

  /** Removes the newest task. */
  pop(): PendingTask | undefined {
    return this.size === 0 ? undefined : this.#items.pop();
  }

  /** Removes the task with this place, and returns whether it was present. */
  remove(place: Place): boolean {
    const position = this.#placeAt(this.#head) === place ? this.#head : this.#lowerBound(place);
    if (this.#placeAt(position) !== place) return false;
    if (position === this.#head) {
      this.shift();
      return true;
    }
    this.#items.splice(position, 1);
    return true;
  }

  #placeAt(position: number): Place | undefined {
    const task = this.#items[position];
    return task && placeOf(task);
  }

  /** The first position, from the head onward, whose place is at least `place`. */
  #lowerBound(place: Place): number {
    let low = this.#head;
    let high = this.#items.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.#placeAt(middle) ?? Infinity) < place) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
