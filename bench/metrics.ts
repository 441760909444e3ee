// CPU overhead of metrics, busy and idle. BENCH_ROUNDS sets the number of rounds.
// npm run bench -- metrics
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import type { MeshProcess } from "../test/support/mesh-process.js";
import {
  measureCpuMs,
  type MeshPair,
  printCostPerTask,
  withMeshPair,
} from "./measuring/mesh-pair.js";

const IDLE_MS = 10_000;
const SCRAPES = 100;

interface Target {
  readonly targets: readonly [string];
}

await withMeshPair(
  [{ config: { metrics: { enabled: true } } }, { config: { metrics: { enabled: false } } }],
  async (meshes) => {
    // The nodes are scraped once per round.
    await printCostPerTask("metrics", meshes, async (mesh) => scrapeAll(await targets(mesh)));
    await printIdleCost(meshes);
    await printScrapeCost(meshes[0]);
  },
);

async function printIdleCost(meshes: MeshPair): Promise<void> {
  for (const [at, name] of (["with", "without"] as const).entries()) {
    const mesh = meshes[at === 0 ? 0 : 1];
    const idleCpuMs = await measureCpuMs(mesh, () => sleep(IDLE_MS));
    const percent = ((100 * idleCpuMs) / IDLE_MS).toFixed(1);
    print(`${name} metrics, an idle mesh uses ${percent}% of a core`);
  }
}

async function printScrapeCost(mesh: MeshProcess): Promise<void> {
  const addresses = await targets(mesh);
  const scrapeCpuMs = await measureCpuMs(mesh, async () => {
    for (let scrape = 0; scrape < SCRAPES; scrape += 1) await scrapeAll(addresses);
  });
  print(`one scrape of a node: ${(scrapeCpuMs / SCRAPES / addresses.length).toFixed(1)} ms of CPU`);
}

async function targets(mesh: MeshProcess): Promise<readonly string[]> {
  const found = await mesh.http.expectOk<readonly Target[]>("GET", "/metrics/targets");
  return found.map(({ targets: [address] }) => address);
}

async function scrapeAll(addresses: readonly string[]): Promise<void> {
  for (const address of addresses) await (await fetch(`http://${address}/metrics`)).text();
}
