// What became of the tasks of one queue and type: counts, and how long they waited and ran.

/** What is counted of tasks and their attempts. */
export const OUTCOMES = [
  "submitted",
  "started",
  "completed",
  "failed",
  "retried",
  "dead",
  "lapsed",
  "lost",
] as const;
export type Outcome = (typeof OUTCOMES)[number];

export class TaskTally {
  readonly counts: Record<Outcome, number> = noCounts();
  /** From when a task could run until it was given to a node. */
  readonly waiting = new Durations();
  /** Of attempts that have ended. */
  readonly running = new Durations();

  get isEmpty(): boolean {
    return OUTCOMES.every((outcome) => this.counts[outcome] === 0);
  }

  addAll(other: TaskTally): void {
    for (const outcome of OUTCOMES) this.counts[outcome] += other.counts[outcome];
    this.waiting.addAll(other.waiting);
    this.running.addAll(other.running);
  }

  clear(): void {
    Object.assign(this.counts, noCounts());
    this.waiting.clear();
    this.running.clear();
  }
}

function noCounts(): Record<Outcome, number> {
  return {
    ...{ submitted: 0, started: 0, completed: 0, failed: 0 },
    ...{ retried: 0, dead: 0, lapsed: 0, lost: 0 },
  };
}

// How long things took, counted on a logarithmic scale: every eighth of a doubling has a counter, so
// that a quantile is told within 5 % whatever the range, and powers of two are exact bounds.

const PER_DOUBLING = 8;
/** Up to 2^31 ms, 25 days; what takes longer counts as that. */
const DOUBLINGS = 31;
const COUNTERS = PER_DOUBLING * DOUBLINGS + 1;

export class Durations {
  /** The one at `i` counts what took longer than 2^((i − 1) / 8) ms, and at most 2^(i / 8). */
  readonly #counts = new Float64Array(COUNTERS);
  #count = 0;
  #sumMs = 0;

  get count(): number {
    return this.#count;
  }

  get sumMs(): number {
    return this.#sumMs;
  }

  /** @param ms less than 0 counts as 0 */
  add(ms: number): void {
    const at = ms <= 1 ? 0 : Math.min(Math.ceil(Math.log2(ms) * PER_DOUBLING), COUNTERS - 1);
    this.#counts[at] = (this.#counts[at] ?? 0) + 1;
    this.#count += 1;
    this.#sumMs += Math.max(0, ms);
  }

  addAll(other: Durations): void {
    if (other.#count === 0) return;
    for (const [at, count] of other.#counts.entries()) {
      if (count > 0) this.#counts[at] = (this.#counts[at] ?? 0) + count;
    }
    this.#count += other.#count;
    this.#sumMs += other.#sumMs;
  }

  clear(): void {
    if (this.#count === 0) return;
    this.#counts.fill(0);
    this.#count = 0;
    this.#sumMs = 0;
  }

  /**
   * What the share `q` of all did not exceed, whole milliseconds; NaN where there are none.
   * @param q in (0, 1]
   */
  quantileMs(q: number): number {
    if (this.#count === 0) return NaN;
    let left = Math.ceil(this.#count * q);
    const at = this.#counts.findIndex((count) => (left -= count) <= 0);
    // In the middle of what the counter covers.
    return Math.round(2 ** ((at - 0.5) / PER_DOUBLING));
  }

  /** How many took at most 2^`power` ms. */
  upTo(power: number): number {
    let sum = 0;
    for (const count of this.#counts.subarray(0, power * PER_DOUBLING + 1)) sum += count;
    return sum;
  }
}
