// Tracks each node's service time per task type from the reports that the leader receives, and compares the
// nodes. Each leader starts from scratch.

/**
 * Weight of the newest attempt in the moving mean. It is small because one stall delays all of a node's
 * attempts.
 */
const NEWEST_WEIGHT = 0.05;
/** Minimum attempts of a type on a node before its mean is used. */
const MIN_ATTEMPTS = 20;
/** Added to each mean. Below this, clock resolution and event loop delay outweigh the node's speed. */
const NOISE_MS = 20;
/** Ratios are quantized to this many steps per doubling. Differences of less than a step are ignored. */
const STEPS_PER_DOUBLING = 2;
/** Caps slowness, so that a slow node still gets enough tasks to show that it has recovered. */
const MAX_STEPS = 6;

/** A fallback worker can run any number of types. Beyond this many, the oldest is forgotten. */
const MAX_TYPES = 1_024;

interface Mean {
  ms: number;
  attempts: number;
  slowness: number;
}

/** One node's service times. */
export class NodeServiceTimes {
  readonly #means = new Map<string, Mean>();
  #overall = 1;

  /**
   * This node's service time for a type, relative to the median node. Falls back to `overall` if there are too
   * few samples. Ranges from 1/8 to 8, and is 1 without data.
   */
  slowness(type: string): number {
    const mean = this.#means.get(type);
    return mean === undefined || mean.attempts < MIN_ATTEMPTS ? this.#overall : mean.slowness;
  }

  /** The geometric mean of the slowness over all types. */
  get overall(): number {
    return this.#overall;
  }

  /**
   * Records a finished attempt.
   * @returns whether the type's mean may have changed
   */
  record(type: string, durationMs: number, completed: boolean): boolean {
    let mean = this.#means.get(type);
    // A fast failure reveals nothing about the node's speed, but a slow one does.
    if (!completed && (mean === undefined || durationMs <= mean.ms)) return false;
    if (mean === undefined) {
      mean = { ms: 0, attempts: 0, slowness: 1 };
      this.#means.set(type, mean);
      const [oldest = type] = this.#means.keys();
      if (this.#means.size > MAX_TYPES) this.#means.delete(oldest);
    }
    mean.attempts += 1;
    mean.ms += Math.max(NEWEST_WEIGHT, 1 / mean.attempts) * (durationMs - mean.ms);
    return true;
  }

  /** The mean duration of the type's attempts. Undefined if there are too few samples. */
  meanMs(type: string): number | undefined {
    const mean = this.#means.get(type);
    return mean === undefined || mean.attempts < MIN_ATTEMPTS ? undefined : mean.ms;
  }

  /** Updates the type's slowness by comparing its mean with the median node's. */
  compare(type: string, medianMs: number): void {
    const mean = this.#means.get(type);
    if (mean === undefined) return;
    mean.slowness = quantize((mean.ms + NOISE_MS) / (medianMs + NOISE_MS));
  }

  /** Recomputes `overall`. */
  updateOverall(): void {
    let logSum = 0;
    let typeCount = 0;
    for (const { attempts, slowness } of this.#means.values()) {
      if (attempts < MIN_ATTEMPTS) continue;
      logSum += Math.log2(slowness);
      typeCount += 1;
    }
    this.#overall = typeCount === 0 ? 1 : 2 ** (logSum / typeCount);
  }
}

/** Compares the nodes' service times for the types that have new samples. */
export class ServiceTimes {
  readonly #changedTypes = new Set<string>();

  /** Records a finished attempt. */
  record(node: NodeServiceTimes, type: string, durationMs: number, completed: boolean): void {
    if (node.record(type, durationMs, completed)) this.#changedTypes.add(type);
  }

  /** Recomputes each node's slowness. Called periodically, so that assignments need no comparison. */
  compare(nodes: readonly NodeServiceTimes[]): void {
    if (this.#changedTypes.size === 0) return;
    for (const type of this.#changedTypes) {
      const means = nodes.flatMap((node) => node.meanMs(type) ?? []).sort((a, b) => a - b);
      // Use the lower median, so that the faster of two nodes is the baseline.
      const medianMs = means[(means.length - 1) >>> 1];
      if (medianMs !== undefined) for (const node of nodes) node.compare(type, medianMs);
    }
    this.#changedTypes.clear();
    for (const node of nodes) node.updateOverall();
  }
}

function quantize(ratio: number): number {
  const steps = Math.trunc(STEPS_PER_DOUBLING * Math.log2(ratio));
  return 2 ** (Math.max(-MAX_STEPS, Math.min(MAX_STEPS, steps)) / STEPS_PER_DOUBLING);
}
