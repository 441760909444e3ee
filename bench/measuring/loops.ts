// Generates closed-loop and open-loop load, and measures call latency.
import { setTimeout as pause } from "node:timers/promises";

/**
 * Keeps a fixed number of calls in flight, to measure peak throughput. A slow call delays later calls, and that
 * delay is not counted in their latency.
 * @returns the duration of each call, in milliseconds
 */
export async function closedLoop(
  calls: number,
  underWay: number,
  call: () => Promise<unknown>,
): Promise<readonly number[]> {
  const tookMs: number[] = [];
  let left = calls;
  const client = async (): Promise<void> => {
    while (left > 0) {
      left -= 1;
      const startedMs = performance.now();
      await call();
      tookMs.push(performance.now() - startedMs);
    }
  };
  await Promise.all(Array.from({ length: underWay }, client));
  return tookMs;
}

/**
 * Starts calls on a fixed schedule, regardless of earlier calls, and measures latency from the scheduled time.
 * A stall therefore shows in every call due during it, which avoids coordinated omission.
 * @returns the time from each call's scheduled start to its response, in milliseconds
 */
export async function openLoop(
  perSecond: number,
  forMs: number,
  call: (dueMs: number) => Promise<unknown>,
): Promise<readonly number[]> {
  const startedMs = performance.now();
  const calls = Math.round((perSecond * forMs) / 1_000);
  const underWay: Promise<number>[] = [];
  while (underWay.length < calls) {
    const dueMs = startedMs + (underWay.length * 1_000) / perSecond;
    const waitMs = dueMs - performance.now();
    if (waitMs > 0) await pause(waitMs);
    underWay.push(call(dueMs).then(() => performance.now() - dueMs));
  }
  return Promise.all(underWay);
}
