// How measurements of several rounds are told: by the one in the middle, and from where to where they go.

/** One line of what a benchmark tells. */
export interface Row {
  /** What was done: `batches of 500`. */
  readonly work: string;
  /** What was measured of it, with its unit: `completed per s`. */
  readonly figure: string;
  /** By system, one value a round. */
  readonly samples: ReadonlyMap<string, readonly number[]>;
}

export interface Spread {
  readonly median: number;
  readonly min: number;
  readonly max: number;
}

/** NaN of no values. */
export function spreadOf(values: readonly number[]): Spread {
  const sorted = values.toSorted((a, b) => a - b);
  const upper = sorted[Math.floor(sorted.length / 2)] ?? Number.NaN;
  const lower = sorted[Math.ceil(sorted.length / 2) - 1] ?? Number.NaN;
  return {
    median: (lower + upper) / 2,
    min: sorted[0] ?? Number.NaN,
    max: sorted.at(-1) ?? Number.NaN,
  };
}

/**
 * The least of the values that `share` of them do not exceed (the nearest rank); NaN of no values.
 * @param share from 0 to 1
 */
export function percentile(values: readonly number[], share: number): number {
  const sorted = values.toSorted((a, b) => a - b);
  return sorted[Math.max(0, Math.ceil(sorted.length * share) - 1)] ?? Number.NaN;
}

/** Round by round, as what slows a machine down for a while slows both: `ours` by `theirs`. */
export function ratiosOf(ours: readonly number[], theirs: readonly number[]): readonly number[] {
  return ours.map((value, round) => value / (theirs[round] ?? Number.NaN)).filter(Number.isFinite);
}

/**
 * The ratio of the two medians, so that it agrees with the medians printed next to it, and the range
 * of the ratios within each round.
 */
export function ratioSpreadOf(ours: readonly number[], theirs: readonly number[]): Spread {
  const ratio = spreadOf(ours).median / spreadOf(theirs).median;
  return {
    ...spreadOf(ratiosOf(ours, theirs)),
    median: Number.isFinite(ratio) ? ratio : Number.NaN,
  };
}

/**
 * How much higher the last quarter of a long run is than its second one; in the first, caches fill.
 * @param values in the order in which they were measured
 */
export function growthOf(values: readonly number[]): number {
  const quarter = (nth: number) =>
    values.slice(
      Math.floor((nth * values.length) / 4),
      Math.floor(((nth + 1) * values.length) / 4),
    );
  return spreadOf(quarter(3)).median / spreadOf(quarter(1)).median;
}
