// Tunes V8's optimizer and garbage collector for long-lived processes.
import { setFlagsFromString, getHeapStatistics } from "node:v8";
import { constants, type NodeGCPerformanceDetail, PerformanceObserver } from "node:perf_hooks";

/**
 * Each task runs a lot of code once, so by default the first thousands of tasks would run unoptimized. Keyed by V8's
 * major version. From 13 (Node.js 24), a cheap compiler runs first and no tuning is needed.
 */
const EARLY_OPTIMIZATION: ReadonlyMap<string, string> = new Map([
  ["11", "--interrupt-budget=10000"],
  ["12", "--invocation-count-for-turbofan=600"],
]);

export function optimizerFlag(v8Version = process.versions.v8): string | undefined {
  return EARLY_OPTIMIZATION.get(v8Version.split(".", 1)[0] ?? "");
}

/** For long-lived processes. It applies to all their threads. */
export function tuneOptimizer(): void {
  const flag = optimizerFlag();
  if (flag !== undefined) setFlagsFromString(flag);
}

// Spaces out full garbage collections. V8 starts one when the heap has grown by a percentage of its live
// size, and counts new buffers as growth. With a small heap and large payloads that happens every few
// megabytes of traffic, before a cheap young-generation collection can free those buffers.

/** Growth between full collections. A fixed percentage would multiply the memory of a large heap. */
const HEADROOM_BYTES = 48 * 1024 * 1024;
/** V8's own growth factor when memory is scarce. */
const MIN_GROWTH_PERCENT = 30;
/** The percentage applies to the live size at the next collection, which can be much larger. */
const MAX_GROWTH_PERCENT = 150;

function growthPercent(liveBytes: number): number {
  const percent = Math.round((100 * HEADROOM_BYTES) / liveBytes);
  return Math.min(MAX_GROWTH_PERCENT, Math.max(MIN_GROWTH_PERCENT, percent));
}

/** V8 still collects earlier as the heap approaches `--max-old-space-size`. */
export function maintainHeapHeadroom(): void {
  const adjust = (): void => {
    const percent = growthPercent(getHeapStatistics().used_heap_size);
    setFlagsFromString(`--heap-growing-percent=${percent}`);
  };
  adjust();
  new PerformanceObserver((list) => {
    const entries = list.getEntries() as { readonly detail?: NodeGCPerformanceDetail }[];
    if (entries.some(({ detail }) => detail?.kind === constants.NODE_PERFORMANCE_GC_MAJOR))
      adjust();
  }).observe({ type: "gc" });
}
