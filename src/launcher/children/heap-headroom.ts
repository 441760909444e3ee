// Spaces out full garbage collections. V8 starts one when the heap has grown by a percentage of its live
// size, and counts new buffers as growth. With a small heap and large payloads that happens every few
// megabytes of traffic, before a cheap young-generation collection can free those buffers.
import { constants, PerformanceObserver } from "node:perf_hooks";
import { getHeapStatistics, setFlagsFromString } from "node:v8";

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
    const entries = list.getEntries() as { readonly detail?: { readonly kind: number } }[];
    if (entries.some(({ detail }) => detail?.kind === constants.NODE_PERFORMANCE_GC_MAJOR))
      adjust();
  }).observe({ type: "gc" });
}
