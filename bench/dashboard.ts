// Time to first paint and frame times of the dashboard under load. Requires Chromium. BENCH_SECONDS
// sets the duration.
// npm run bench -- dashboard
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import { DashboardBrowser } from "../test/browser/dashboard-page.js";
import { MeshProcess } from "../test/support/mesh-process.js";
import { percentile, spreadOf } from "./measuring/statistics.js";

const SECONDS = Number(process.env["BENCH_SECONDS"] ?? 60);
const PAGE_LOADS = 9;
/** Each task is accepted, started and completed, which makes about 5,000 changes per second. */
const TASKS_PER_SECOND = 1_700;
const BATCHES_PER_SECOND = 10;
const MB = 1_048_576;

const retention = { completed: { maxCount: 10_000_000 } };
const log = { level: "error", format: "json" };
const mesh = await MeshProcess.start({ config: { log, retention } });
const browser = await DashboardBrowser.start(mesh.http.url);
try {
  const paints: number[] = [];
  for (let load = 0; load < PAGE_LOADS; load += 1) paints.push(await measureFirstPaint());
  print(
    `first paint after ${spreadOf(paints).median.toFixed(0)} ms (median of ${PAGE_LOADS} loads)`,
  );
  for (const view of ["mesh", "tasks", "queues"]) await measureUnderLoad(view);
} finally {
  await browser.close();
  await mesh.close();
}

async function measureFirstPaint(): Promise<number> {
  const window = await browser.open("mesh");
  const paint = await window.page.evaluate<number>(
    `performance.getEntriesByName("first-contentful-paint")[0].startTime`,
  );
  await window.close();
  return paint;
}

async function measureUnderLoad(view: string): Promise<void> {
  const window = await browser.open(view);
  const { page } = window;
  const devtools = await page.context().newCDPSession(page);
  const heapMb = async (): Promise<number> => {
    await devtools.send("HeapProfiler.collectGarbage");
    return (await devtools.send("Runtime.getHeapUsage")).usedSize / MB;
  };
  await load(5);
  const before = await heapMb();
  await page.evaluate(`
    globalThis.frames = [];
    globalThis.longTasks = [];
    new PerformanceObserver((list) => {
      for (const { duration } of list.getEntries()) longTasks.push(duration);
    }).observe({ type: "longtask" });
    let last = performance.now();
    const next = (now) => { frames.push(now - last); last = now; requestAnimationFrame(next); };
    requestAnimationFrame(next);
  `);
  const changes = await load(SECONDS);
  const frames = await page.evaluate<number[]>("frames");
  const longTasks = await page.evaluate<number[]>("longTasks");
  const after = await heapMb();
  await window.close();
  const frameTimeAt = (quantile: number): string => percentile(frames, quantile).toFixed(0);
  const slowFrames = frames.filter((ms) => ms > 50).length;
  print(
    `${view}: ${changes.toFixed(0)} changes/s; ${frames.length} frames, median ${frameTimeAt(0.5)} ms, ` +
      `p99 ${frameTimeAt(0.99)}, longest ${frameTimeAt(1)}, ${slowFrames} over 50; ${longTasks.length} browser tasks over 50 ms; ` +
      `heap ${before.toFixed(1)} MB before, ${after.toFixed(1)} after`,
  );
}

/** Submits at a steady rate for `seconds`, and returns the number of changes per second. */
async function load(seconds: number): Promise<number> {
  const size = TASKS_PER_SECOND / BATCHES_PER_SECOND;
  const tasks = Array.from({ length: size }, () => ({ type: "process", data: 1 }));
  const startMs = performance.now();
  const completed = async (): Promise<number> => (await mesh.http.counts()).completed;
  const before = await completed();
  const calls: Promise<unknown>[] = [];
  for (let batch = 0; batch < seconds * BATCHES_PER_SECOND; batch += 1) {
    const dueMs = startMs + (batch * 1_000) / BATCHES_PER_SECOND;
    await sleep(Math.max(0, dueMs - performance.now()));
    calls.push(mesh.http.expectOk("POST", "/tasks/batch", tasks));
  }
  await Promise.all(calls);
  const elapsedSeconds = (performance.now() - startMs) / 1_000;
  return (3 * ((await completed()) - before)) / elapsedSeconds;
}
