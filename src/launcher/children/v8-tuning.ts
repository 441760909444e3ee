// Tunes V8's optimizer and garbage collector for long-lived processes.
import { setFlagsFromString, getHeapStatistics } from "node:v8";
import { constants, type NodeGCPerformanceDetail, PerformanceObserver } from "node:perf_hooks";

// Tunes how soon V8 optimizes code. Each task runs a lot of code once, so by default the first thousands of
// tasks would each use up to twice the CPU time. Compiling early helps if there is spare CPU. On a starved
// machine, it would consume over half of a new process's CPU time.

const CHECK_EVERY_MS = 250;
/** A check that is this late counts as a sign of starvation. */
const LATE_MS = 40;
/**
 * Starvation begins when the share of late checks reaches `STARVED_SHARE`, and ends when it falls below
 * `RECOVERED_SHARE`.
 */
const STARVED_SHARE = 0.3;
const RECOVERED_SHARE = 0.1;
const CHECK_WEIGHT = 0.2;
/** Below this utilization of the event loop, compiling early costs more than it saves. */
const IDLE_UTILIZATION = 0.05;

interface Threshold {
  readonly flag: string;
  readonly eager: number;
  /** V8's default. */
  readonly idle: number;
  readonly starved: number;
}

/** Keyed by V8's major version. From 13 (Node.js 24), a cheap compiler runs first and no tuning is needed. */
const THRESHOLDS: ReadonlyMap<string, Threshold> = new Map([
  ["11", { flag: "--interrupt-budget", eager: 10_000, idle: 135_168, starved: 1_000_000 }],
  ["12", { flag: "--invocation-count-for-turbofan", eager: 600, idle: 3_000, starved: 20_000 }],
]);

export function optimizerThreshold(v8Version = process.versions.v8): Threshold | undefined {
  return THRESHOLDS.get(v8Version.split(".", 1)[0] ?? "");
}

/** For long-lived processes. It applies to all their threads. */
export function tuneOptimizer(): void {
  const threshold = optimizerThreshold();
  if (threshold === undefined) return;
  const { flag, eager, idle, starved } = threshold;
  let isStarved = false;
  let lateShare = 0;
  let current = eager;
  let idleMs = performance.nodeTiming.idleTime;
  let checkedAtMs = performance.now();
  setFlagsFromString(`${flag}=${eager}`);
  setInterval(() => {
    const nowMs = performance.now();
    const isLate = nowMs - checkedAtMs > CHECK_EVERY_MS + LATE_MS;
    const { idleTime } = performance.nodeTiming;
    const isIdle = idleTime - idleMs > (1 - IDLE_UTILIZATION) * (nowMs - checkedAtMs);
    idleMs = idleTime;
    checkedAtMs = nowMs;
    lateShare += CHECK_WEIGHT * (Number(isLate) - lateShare);
    isStarved = lateShare >= (isStarved ? RECOVERED_SHARE : STARVED_SHARE);
    const next = isStarved ? starved : isIdle ? idle : eager;
    if (next !== current) setFlagsFromString(`${flag}=${next}`);
    current = next;
  }, CHECK_EVERY_MS).unref();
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
