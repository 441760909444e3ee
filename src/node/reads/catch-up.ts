// Followers and Redis learn of some commits a few milliseconds late; see deferral.ts. Reads that must also work without
// a quorum or Redis wait for them only briefly.

/** It limits the delay under continuous writes, and during an outage. */
export const BRIEF_CATCH_UP_TIMEOUT_MS = 250;

/** An index that covers everything acknowledged so far, or `appliedIndex` if no quorum confirms one in time. */
export function recentIndex(
  readIndex: () => Promise<number>,
  appliedIndex: number,
): Promise<number> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, BRIEF_CATCH_UP_TIMEOUT_MS, appliedIndex);
    void readIndex()
      .then(resolve, () => resolve(appliedIndex))
      .finally(() => clearTimeout(timer));
  });
}
