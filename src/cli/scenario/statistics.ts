// Summary statistics for measurements.

/** The value below which `share` of the values lie. NaN if there are none. */
export function quantile(values: readonly number[], share: number): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? Number.NaN;
}

/** For an even count, the mean of the two middle values. NaN if there are none. */
export function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  const upper = sorted[Math.floor(sorted.length / 2)] ?? Number.NaN;
  const lower = sorted[Math.ceil(sorted.length / 2) - 1] ?? Number.NaN;
  return Math.round((lower + upper) / 2);
}

/** The rate per second, rounded to one decimal place. */
export function perSecond(count: number, ms: number): number {
  return Math.round((count / ms) * 10_000) / 10;
}
