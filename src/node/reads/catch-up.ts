// Followers and Redis learn of some commits a few milliseconds late; see deferral.ts. Reads that must also work without
// a quorum or Redis wait for them only briefly.
import type { NodeContext } from "../context/node-context.js";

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

/**
 * The index that every response must reflect, because a Redis that is being rebuilt shows old states and too few tasks.
 * A node that starts during the rebuild has seen no such index, and uses the commit index at its `start`.
 * It is capped at the applied index, because a recovered mesh's log may end before what Redis has published.
 */
export function highestSeenIndex(
  appliedWatch: { readonly highestIndex: number },
  machine: { readonly appliedIndex: number },
  start?: { readonly index: number },
): number {
  return Math.min(Math.max(appliedWatch.highestIndex, start?.index ?? 0), machine.appliedIndex);
}

/**
 * Reads totals, which a partly rebuilt Redis would understate. It waits only after this node's start, and briefly.
 * @throws RedisBehind until a rebuild has reached `highestSeenIndex` and the node's start index
 */
export async function readCurrent<T>(
  { redis, machine, startIndex }: NodeContext,
  read: () => Promise<T>,
): Promise<T> {
  const { appliedWatch } = redis;
  const confirmed = () => startIndex.confirm().then(() => startIndex.index);
  const index = await recentIndex(confirmed, startIndex.index);
  if (redis.state.connected && appliedWatch.highestIndex < index)
    await appliedWatch.waitFor(index, BRIEF_CATCH_UP_TIMEOUT_MS).catch(() => false);
  return redis.reader.readAtIndex(Math.max(index, highestSeenIndex(appliedWatch, machine)), read);
}
