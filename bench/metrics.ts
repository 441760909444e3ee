// CPU overhead of metrics, busy and idle. BENCH_ROUNDS sets the number of rounds.
// npm run bench -- metrics
import { setTimeout as pause } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import type { MeshProcess } from "../test/support/mesh-process.js";
import { cpuOf, type MeshPair, tellCostOfTasks, withMeshPair } from "./measuring/mesh-pair.js";

const REST_MS = 10_000;
const SCRAPES = 100;

interface Target {
  readonly targets: readonly [string];
}

await withMeshPair(
  [{ config: { metrics: { enabled: true } } }, { config: { metrics: { enabled: false } } }],
  async (meshes) => {
    // The nodes are scraped once a round.
    await tellCostOfTasks("metrics", meshes, async (mesh) => scrapeAll(await targets(mesh)));
    await tellRest(meshes);
    await tellScrape(meshes[0]);
  },
);

async function tellRest(meshes: MeshPair): Promise<void> {
  for (const [at, name] of (["with", "without"] as const).entries()) {
    const mesh = meshes[at === 0 ? 0 : 1];
    const atRest = await cpuOf(mesh, () => pause(REST_MS));
    const share = ((100 * atRest) / REST_MS).toFixed(1);
    print(`${name} metrics, an idle mesh uses ${share}% of a core`);
  }
}

async function tellScrape(mesh: MeshProcess): Promise<void> {
  const addresses = await targets(mesh);
  const scrapes = await cpuOf(mesh, async () => {
    for (let times = 0; times < SCRAPES; times += 1) await scrapeAll(addresses);
  });
  print(`one scrape of a node: ${(scrapes / SCRAPES / addresses.length).toFixed(1)} ms of CPU`);
}

async function targets(mesh: MeshProcess): Promise<readonly string[]> {
  const found = await mesh.http.expectOk<readonly Target[]>("GET", "/metrics/targets");
  return found.map(({ targets: [address] }) => address);
}

async function scrapeAll(addresses: readonly string[]): Promise<void> {
  for (const address of addresses) await (await fetch(`http://${address}/metrics`)).text();
}
