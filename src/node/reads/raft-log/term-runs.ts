// Finds the terms of a log's entries in the in-memory index, without reading any entry.
import type { TermRun } from "../../../gen/mesh/v1/node_watch.js";

const MAX_TERM_RUNS = 32;

/** The index ranges of the newest terms, oldest first. */
export function termRunsOf(
  firstIndex: number,
  lastIndex: number,
  termAt: (index: number) => number | undefined,
): TermRun[] {
  const runs: TermRun[] = [];
  for (let last = lastIndex; last >= firstIndex && runs.length < MAX_TERM_RUNS;) {
    const term = termAt(last);
    if (term === undefined) break;
    // Terms never decrease along a log, so a binary search finds where this one starts.
    let first = last;
    for (let low = firstIndex; low < first;) {
      const middle = Math.floor((low + first) / 2);
      if (termAt(middle) === term) first = middle;
      else low = middle + 1;
    }
    runs.unshift({ term, first, last });
    last = first - 1;
  }
  return runs;
}
