// Estimates the time left for a long job from its recent rate, which varies with the data and the load.

/** The rate is taken over about this much time. */
const WINDOW_MS = 10_000;
/** Samples are kept this far apart, which limits their number. No rate is taken over less. */
const SAMPLE_INTERVAL_MS = 500;

interface Sample {
  readonly fraction: number;
  readonly atMs: number;
}

export class ProgressEstimate {
  /** Oldest first. */
  #samples: Sample[] = [];

  /**
   * Records the progress, and returns the milliseconds left. Undefined until there is a rate, and if the job
   * has stalled.
   * @param fraction from 0 to 1. A job that falls back has started over, and so does the estimate.
   * @param nowMs from a monotonic clock
   */
  update(fraction: number, nowMs: number): number | undefined {
    if (fraction < (this.#samples.at(-1)?.fraction ?? 0)) this.#samples = [];
    const samples = this.#samples;
    if (nowMs - (samples.at(-1)?.atMs ?? -Infinity) >= SAMPLE_INTERVAL_MS)
      samples.push({ fraction, atMs: nowMs });
    while (nowMs - (samples[1]?.atMs ?? Infinity) >= WINDOW_MS) samples.shift();
    if (fraction >= 1) return 0;
    const [oldest] = samples;
    if (oldest === undefined || fraction <= oldest.fraction) return undefined;
    const elapsedMs = nowMs - oldest.atMs;
    if (elapsedMs < SAMPLE_INTERVAL_MS) return undefined;
    return ((1 - fraction) * elapsedMs) / (fraction - oldest.fraction);
  }
}
