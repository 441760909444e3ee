// Sums the steps of a throughput chart into longer buckets, if single steps would draw a band of spikes.

type Counts = readonly (number | null)[];

const BUCKET_LENGTHS_MS = [
  ...[5, 10, 30].map((seconds) => seconds * 1_000),
  ...[1, 2, 5, 10, 30].map((minutes) => minutes * 60_000),
  ...[1, 2, 6, 12, 24].map((hours) => hours * 3_600_000),
];
const MIN_BUCKETS = 8;
/** How far a readable line moves up and down in total, in chart heights. One spike moves two. */
const MAX_TRAVEL = 6;

export interface Buckets {
  /** Steps per bucket. */
  readonly size: number;
  /** The index of the step after each bucket. */
  readonly ends: readonly number[];
  readonly lines: readonly Counts[];
}

/**
 * Chooses the shortest buckets in which the lines are readable. Buckets end at round times, so that they do not
 * change as time passes. The first and the last overlap their neighbors, because a partial one would look like
 * a drop.
 */
export function bucketsOf(lines: readonly Counts[], fromMs: number, stepMs: number): Buckets {
  const steps = lines[0]?.length ?? 0;
  const stepEnds = Array.from({ length: steps }, (_, step) => step + 1);
  const firstStep = Math.round(fromMs / stepMs);
  let buckets: Buckets = { size: 1, ends: stepEnds, lines };
  for (const size of BUCKET_LENGTHS_MS.map((ms) => ms / stepMs).filter(Number.isInteger)) {
    if (isReadable(buckets.lines) || steps < size * MIN_BUCKETS) break;
    const ends = stepEnds.filter(
      (end) => end === size || end === steps || (end > size && (firstStep + end) % size === 0),
    );
    const sums = lines.map((line) => ends.map((end) => sumOf(line.slice(end - size, end))));
    buckets = { size, ends, lines: sums };
  }
  return buckets;
}

function isReadable(lines: readonly Counts[]): boolean {
  const known = lines.map((line) => line.filter((count) => count !== null));
  const height = Math.max(0, ...known.flat());
  return known.every((line) => {
    const moves = line.map((count, at) => Math.abs(count - (line[at - 1] ?? count)));
    return (sumOf(moves) ?? 0) <= MAX_TRAVEL * height;
  });
}

/** Null if no count is known. */
function sumOf(counts: Counts): number | null {
  return counts.reduce((sum, count) => (count === null ? sum : (sum ?? 0) + count), null);
}
