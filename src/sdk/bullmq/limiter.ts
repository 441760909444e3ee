// The `limiter` of BullMQ's workers: a fixed window that all workers of a queue share, as a counter that expires.
import type { Condition } from "../../gen/mesh/v1/transaction.js";
import type { WriterScope } from "../../rpc/calls/writer-tracker.js";
import { increment, isSet, report, stopWhen, write } from "./changes.js";
import type { MeshQueue } from "./mesh-queue.js";

export const WINDOW_KEY = "limiter";

export function isWindowFull(queue: MeshQueue, max: number): Condition {
  return isSet(queue.variable(WINDOW_KEY), {
    atLeast: Math.min(Math.ceil(max), Number.MAX_SAFE_INTEGER),
  });
}

export class Limiter {
  readonly #queue: MeshQueue;
  readonly #limit: { readonly max: number; readonly duration: number };
  /** False if the window had capacity when this worker last used it. */
  mayBeFull = false;

  constructor(queue: MeshQueue, limit: { readonly max: number; readonly duration: number }) {
    this.#queue = queue;
    this.#limit = limit;
  }

  /** Returns how long the window stays full, in milliseconds. */
  async waitMs(): Promise<number> {
    const waitMs = await windowTtlMs(this.#queue, this.#limit.max);
    this.mayBeFull = waitMs > 0;
    return waitMs;
  }

  /** Returns 0 if a job may start, and otherwise how long to wait. */
  async tryAcquire(isCounted: boolean, scope: WriterScope): Promise<number> {
    const queue = this.#queue;
    const { max, duration } = this.#limit;
    const window = queue.variable(WINDOW_KEY);
    const all = [
      stopWhen([isWindowFull(queue, max)], report(0, undefined, window)),
      ...(isCounted ? [increment(window, Math.max(1, Math.floor(Math.abs(duration))))] : []),
    ];
    const { reports, number } = await queue.transact(all, {}, { isPatient: true, scope });
    this.mayBeFull = reports.length > 0 || number >= max;
    return reports[0]?.ttlMs ?? 0;
  }
}

export async function fillWindow(queue: MeshQueue, ttlMs: number): Promise<void> {
  const value =
    ttlMs > 0 ? ({ $case: "counter", value: Number.MAX_SAFE_INTEGER } as const) : undefined;
  await queue.transact(
    [write(queue.variable(WINDOW_KEY), value, { ttlMs: value && ttlMs })],
    {},
    { scope: queue.callerScope },
  );
}

/** Returns whether there was a window. */
export async function removeWindow(queue: MeshQueue): Promise<boolean> {
  const window = queue.variable(WINDOW_KEY);
  return (await queue.transact([write(window)], { conditions: [isSet(window)] })).applied;
}

/** The remaining time of the global limit's window if that is full, and otherwise that of the workers' window. */
export async function limitTtlMs(queue: MeshQueue, maxJobs: number | undefined): Promise<number> {
  const [ttlMs, { limitedForMs }] = await Promise.all([
    windowTtlMs(queue, maxJobs),
    queue.status(),
  ]);
  return limitedForMs > 0 ? Math.max(ttlMs, limitedForMs) : ttlMs;
}

/** The remaining time of the window, if at least `maxJobs` have started in it. Without `maxJobs`, -2 means no window. */
export async function windowTtlMs(queue: MeshQueue, maxJobs: number | undefined): Promise<number> {
  const window = await queue.read<number>(queue.variable(WINDOW_KEY));
  if (!maxJobs) return window?.ttlMs ?? -2;
  return window !== undefined && window.value >= maxJobs ? (window.ttlMs ?? 0) : 0;
}
