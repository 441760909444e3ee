// Outcome counts, wait times and run times for the tasks of one queue and type.

/** The counted events of tasks and attempts. */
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
  readonly counts: Record<Outcome, number> = zeroCounts();
  /** Time from when a task could run until it was assigned. */
  readonly waitTimes = new DurationHistogram();
  /** Duration of finished attempts. */
  readonly runTimes = new DurationHistogram();

  get isEmpty(): boolean {
    return OUTCOMES.every((outcome) => this.counts[outcome] === 0);
  }

  addAll(other: TaskTally): void {
    // Runs several times per queue and second, so it avoids the slower access by a variable key.
    this.counts.submitted += other.counts.submitted;
    this.counts.started += other.counts.started;
    this.counts.completed += other.counts.completed;
    this.counts.failed += other.counts.failed;
    this.counts.retried += other.counts.retried;
    this.counts.dead += other.counts.dead;
    this.counts.lapsed += other.counts.lapsed;
    this.counts.lost += other.counts.lost;
    this.waitTimes.addAll(other.waitTimes);
    this.runTimes.addAll(other.runTimes);
  }

  clear(): void {
    Object.assign(this.counts, zeroCounts());
    this.waitTimes.clear();
    this.runTimes.clear();
  }
}

function zeroCounts(): Record<Outcome, number> {
  return {
    submitted: 0,
    started: 0,
    completed: 0,
    failed: 0,
    retried: 0,
    dead: 0,
    lapsed: 0,
    lost: 0,
  };
}

// A logarithmic histogram of durations, with eight buckets per doubling. Quantiles are accurate to 5% at any
// scale, and powers of two are exact bucket bounds.

const BUCKETS_PER_DOUBLING = 8;
/** Up to 2^31 ms (25 days). Longer durations are clamped. */
const DOUBLINGS = 31;
const BUCKETS = BUCKETS_PER_DOUBLING * DOUBLINGS + 1;

export class DurationHistogram {
  /** Bucket `i` counts durations above 2^((i − 1) / 8) ms and up to 2^(i / 8) ms. */
  readonly #counts = new Map<number, number>();
  #count = 0;
  #sumMs = 0;

  get count(): number {
    return this.#count;
  }

  get sumMs(): number {
    return this.#sumMs;
  }

  /** @param ms a negative value counts as 0 */
  add(ms: number): void {
    const bucket =
      ms <= 1 ? 0 : Math.min(Math.ceil(Math.log2(ms) * BUCKETS_PER_DOUBLING), BUCKETS - 1);
    this.#addTo(bucket, 1);
    this.#sumMs += Math.max(0, ms);
  }

  addAll(other: DurationHistogram): void {
    if (other.#count === 0) return;
    other.#counts.forEach((count, bucket) => this.#addTo(bucket, count));
    this.#sumMs += other.#sumMs;
  }

  /** Alternating bucket numbers and counts. The history stores these, so the buckets must not change. */
  buckets(): number[] {
    const buckets: number[] = [];
    for (const [bucket, count] of this.#counts) buckets.push(bucket, count);
    return buckets;
  }

  /** Adds the result of `buckets`, which does not include the sum. */
  addBuckets(buckets: readonly number[]): void {
    for (let at = 0; at < buckets.length; at += 2)
      this.#addTo(buckets[at] ?? 0, buckets[at + 1] ?? 0);
  }

  #addTo(bucket: number, count: number): void {
    this.#counts.set(bucket, (this.#counts.get(bucket) ?? 0) + count);
    this.#count += count;
  }

  clear(): void {
    if (this.#count === 0) return;
    this.#counts.clear();
    this.#count = 0;
    this.#sumMs = 0;
  }

  /**
   * The `q` quantile in whole milliseconds, or NaN if the histogram is empty.
   * @param q in (0, 1]
   */
  quantileMs(q: number): number {
    if (this.#count === 0) return NaN;
    let remaining = Math.ceil(this.#count * q);
    const ascending = Uint8Array.from(this.#counts.keys()).sort();
    const bucket = ascending.find((one) => (remaining -= this.#counts.get(one) ?? 0) <= 0) ?? 0;
    // The midpoint of the bucket.
    return Math.round(2 ** ((bucket - 0.5) / BUCKETS_PER_DOUBLING));
  }

  /** The number of durations of at most 2^`power` ms. */
  countUpTo(power: number): number {
    let sum = 0;
    for (const [bucket, count] of this.#counts)
      if (bucket <= power * BUCKETS_PER_DOUBLING) sum += count;
    return sum;
  }
}
