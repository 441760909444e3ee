// Throughput cost of the history, and load time of the Overview with 500 queues and 30 days. Requires Chromium.
// BENCH_ROUNDS sets the number of rounds, and BENCH_QUEUES the number of queues that the load is spread over.
// npm run bench -- history
import { availableParallelism } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import { RESOLUTIONS } from "../src/queue/statistics/history-store.js";
import { STEP_MS } from "../src/queue/statistics/task-series.js";
import { DashboardBrowser } from "../test/browser/dashboard-page.js";
import type { BatchView } from "../test/support/mesh-http.js";
import type { MeshProcess } from "../test/support/mesh-process.js";
import { seedHistory } from "../test/support/seed-history.js";
import { measureCpuMs, type MeshPair, withMeshPair } from "./measuring/mesh-pair.js";
import { ratiosOf, spreadOf } from "./measuring/statistics.js";

const ROUNDS = Number(process.env["BENCH_ROUNDS"] ?? 9);
const WARM_UP_ROUNDS = 2;
const QUEUES = Array.from({ length: 500 }, (_, at) => `queue-${at}`);
const BUSY_QUEUES = Number(process.env["BENCH_QUEUES"] ?? QUEUES.length);
const PAGE_LOADS = 5;

await withMeshPair([{}, { config: { history: { maxBytes: 0 } } }], async (meshes) => {
  for (const mesh of meshes) await mesh.waitUntilHealthy();
  if (ROUNDS > 0) await printThroughput(meshes);
  if (ROUNDS > 0) await printCpuShare(meshes);
  await meshes[1].signal("SIGTERM");
  await fillHistory(meshes[0]);
  await printLoadTime(meshes[0]);
});

async function printThroughput(meshes: MeshPair): Promise<void> {
  // Both meshes run at once, because a machine's speed varies by more than the cost that is being measured.
  // A round lasts one step, so it includes one save.
  const runRound = (): Promise<[number, number]> =>
    Promise.all([tasksPerSecond(meshes[0]), tasksPerSecond(meshes[1])]);
  for (let round = 0; round < WARM_UP_ROUNDS; round += 1) await runRound();
  const rates: readonly [number[], number[]] = [[], []];
  for (let round = 0; round < ROUNDS; round += 1)
    for (const [at, rate] of (await runRound()).entries()) rates[at]?.push(rate);
  const [withHistory, without] = rates.map((samples) => spreadOf(samples).median.toFixed(0));
  const ratios = ratiosOf(...rates);
  print(`tasks/s over ${BUSY_QUEUES} queues: ${withHistory} with history, ${without} without`);
  print(
    `ratio of each round: ${ratios.map((ratio) => ratio.toFixed(3)).join(" ")}; median ${spreadOf(ratios).median.toFixed(3)}`,
  );
}

/**
 * The history's work depends on the number of busy queues, not on the number of tasks. A light load that reaches
 * every queue each second therefore has its full cost, with far less noise than a saturating one.
 */
async function printCpuShare(meshes: MeshPair): Promise<void> {
  const runStep = async (mesh: MeshProcess): Promise<void> => {
    for (let elapsedMs = 0; elapsedMs < STEP_MS; elapsedMs += 1_000)
      await Promise.all([runBatch(mesh, BUSY_QUEUES), sleep(1_000)]);
  };
  const percents: number[] = [];
  for (let round = 0; round < ROUNDS; round += 1) {
    const [withMs = 0, withoutMs = 0] = await Promise.all(
      meshes.map((mesh) => measureCpuMs(mesh, runStep)),
    );
    percents.push((100 * (withMs - withoutMs)) / (STEP_MS * availableParallelism()));
  }
  print(
    `history's share of the machine's CPU time: ${percents.map((one) => one.toFixed(2)).join(" ")} %; median ${spreadOf(percents).median.toFixed(2)} %`,
  );
}

async function tasksPerSecond(mesh: MeshProcess): Promise<number> {
  const startMs = Date.now();
  let tasks = 0;
  const produce = async (): Promise<void> => {
    for (; Date.now() < startMs + STEP_MS; tasks += QUEUES.length)
      await runBatch(mesh, BUSY_QUEUES);
  };
  await Promise.all([produce(), produce()]);
  return (1_000 * tasks) / (Date.now() - startMs);
}

async function runBatch({ http }: MeshProcess, queues: number): Promise<void> {
  const items = QUEUES.map((_, at) => ({ type: "process", queue: QUEUES[at % queues] }));
  const { results } = await http.expectOk<BatchView>("POST", "/tasks/batch", items);
  await http.waitUntilFinished(results.at(-1)?.task?.id ?? "");
}

/** Gives every queue activity in every step of every resolution. */
async function fillHistory(mesh: MeshProcess): Promise<void> {
  const nowMs = Date.now();
  let ageMs = STEP_MS;
  for (const { stepMs, keepMs } of RESOLUTIONS) {
    const times: number[] = [];
    for (; ageMs < keepMs; ageMs += stepMs) times.push(nowMs - ageMs);
    const activity = { type: "process", submitted: 100, completed: 100, failed: 1, pending: 5 };
    const activities = times.flatMap((atMs, at) =>
      QUEUES.map((queue) => ({ ...activity, atMs, queue, waitMs: at, runMs: 10 * at })),
    );
    await seedHistory(mesh.redis().url, "taskmesh", activities);
  }
  await runBatch(mesh, QUEUES.length);
  for (const query of ["from=24h", "from=30d&queue=queue-7", "from=30d&breakdown=true"]) {
    const startMs = performance.now();
    await mesh.http.expectOk("GET", `/statistics?${query}`);
    print(`GET /statistics?${query}: ${(performance.now() - startMs).toFixed(0)} ms`);
  }
}

async function printLoadTime(mesh: MeshProcess): Promise<void> {
  const browser = await DashboardBrowser.start(mesh.http.url);
  try {
    const times: number[] = [];
    for (let load = 0; load < PAGE_LOADS; load += 1) {
      const window = await browser.openBlank();
      const { page } = window;
      const chart = page.waitForResponse(/statistics\?.*from=/);
      await Promise.all([chart, page.goto(`${mesh.http.url}/#/overview`)]);
      await page.getByRole("grid", { name: "Queues" }).waitFor();
      times.push(await page.evaluate<number>("performance.now()"));
      await window.close();
    }
    print(
      `Overview loads: ${times.map(Math.round).join(" ")} ms; median ${spreadOf(times).median.toFixed(0)} ms`,
    );
  } finally {
    await browser.close();
  }
}
