// Divides test files into shards that take about the same time. Vitest's own shards have equal numbers of files.
import { totalSecondsOf } from "./file-times.js";

/** Gives each file, longest first, to the shard that has the least time so far. */
export function divideIntoShards(files: readonly string[], count: number): string[][] {
  const shards = Array.from({ length: count }, () => ({ files: [] as string[], seconds: 0 }));
  // The names break ties, so that every machine makes the same shards.
  const longestFirst = files.toSorted().sort((a, b) => totalSecondsOf(b) - totalSecondsOf(a));
  for (const file of longestFirst) {
    const shortest = shards.reduce((best, one) => (one.seconds < best.seconds ? one : best));
    shortest.files.push(file);
    shortest.seconds += totalSecondsOf(file);
  }
  return shards.map((shard) => shard.files);
}
