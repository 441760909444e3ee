// Measures a feature's CPU cost per task by alternating between two three-node meshes, one with the feature and
// one without.
import type { BatchView } from "../../test/support/mesh-http.js";
import { MeshProcess, type MeshProcessOptions } from "../../test/support/mesh-process.js";
import { waitFor } from "../../test/support/wait-for.js";
import { print } from "../../src/cli/terminal/output.js";
import { cpuMs } from "./cpu-time.js";
import { ratiosOf, spreadOf } from "./statistics.js";

const ROUNDS = Number(process.env["BENCH_ROUNDS"] ?? 12);
const TASKS = 5_000;
const BATCH_ITEMS = 500;

/** The mesh with the feature comes first. */
export type MeshPair = readonly [MeshProcess, MeshProcess];

/** Starts two meshes, passes them to `measure` and stops them. */
export async function withMeshPair(
  options: readonly [MeshProcessOptions, MeshProcessOptions],
  measure: (meshes: MeshPair) => Promise<void>,
): Promise<void> {
  const started: MeshProcess[] = [];
  const start = async ({ config, ...rest }: MeshProcessOptions): Promise<MeshProcess> => {
    const quietConfig = { log: { level: "error", format: "json" }, ...config };
    const mesh = await MeshProcess.start({ ...rest, config: quietConfig });
    started.push(mesh);
    return mesh;
  };
  try {
    await measure([await start(options[0]), await start(options[1])]);
  } finally {
    await Promise.all(started.map((mesh) => mesh.close()));
  }
}

/**
 * Prints the CPU time per task with and without `feature`, and the ratio for each round.
 * @param afterTasks runs after each round's tasks finish, and is included in the measurement
 */
export async function printCostPerTask(
  feature: string,
  meshes: MeshPair,
  afterTasks: (mesh: MeshProcess) => Promise<void>,
): Promise<void> {
  const round = async (mesh: MeshProcess): Promise<void> => {
    await runTasks(mesh);
    await afterTasks(mesh);
  };
  for (const mesh of meshes) {
    await mesh.waitUntilHealthy();
    await round(mesh);
  }
  const perTaskUs: readonly [number[], number[]] = [[], []];
  for (let roundIndex = 0; roundIndex < ROUNDS; roundIndex += 1) {
    for (const at of roundIndex % 2 === 0 ? ([0, 1] as const) : ([1, 0] as const)) {
      perTaskUs[at].push((await measureCpuMs(meshes[at], round)) * (1_000 / TASKS));
    }
  }
  const [withFeature, withoutFeature] = perTaskUs.map((samples) =>
    spreadOf(samples).median.toFixed(0),
  );
  print(`CPU time per task: ${withFeature} µs with ${feature}, ${withoutFeature} µs without`);
  const ratios = ratiosOf(...perTaskUs);
  const sorted = ratios.toSorted((a, b) => a - b).map((ratio) => ratio.toFixed(2));
  print(`ratio of each round: ${sorted.join(" ")}; median ${spreadOf(ratios).median.toFixed(3)}`);
}

/** Returns the CPU time that the mesh's processes use during `work`, in milliseconds. */
async function measureCpuMs(
  mesh: MeshProcess,
  work: (mesh: MeshProcess) => Promise<unknown>,
): Promise<number> {
  const total = () => mesh.descendants().reduce((sum, { pid }) => sum + cpuMs(pid), 0);
  const before = total();
  await work(mesh);
  return total() - before;
}

/** Submits no-op tasks and waits until all have finished. */
async function runTasks(mesh: MeshProcess): Promise<void> {
  const completed = async () => (await mesh.http.cluster()).counts?.completed ?? 0;
  const before = await completed();
  let lastId = "";
  for (let sent = 0; sent < TASKS; sent += BATCH_ITEMS) {
    const items = Array.from({ length: BATCH_ITEMS }, () => ({ type: "process" }));
    const { results } = await mesh.http.expectOk<BatchView>("POST", "/tasks/batch", items);
    lastId = results.at(-1)?.task?.id ?? "";
  }
  await mesh.http.waitUntilFinished(lastId);
  await waitFor("all tasks have finished", async () => (await completed()) >= before + TASKS);
}
