// What `taskmesh init` of a release wrote: the folders of three machines, after their servers have run, and the values
// for the Helm chart.
import { execFile } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import { Machines } from "../../../bench/restart/machines.js";
import type * as sdk from "../../../src/sdk/client/index.js";
import { plainEnvironment } from "../../support/built-cli.js";
import { pack } from "./frozen-files.js";
import { buildRelease, type Release } from "./releases.js";

export const FOLDERS = { machines: "machines", pods: "pods" };
export const FIRST_FORMAT_WITH_CHART = 8;
export const SUBNET = "127.0.10";
/** It waits in a paused queue, so it never expires. */
export const STORED_TASK = { type: "welcome", data: "Zoë 🧾", queue: "paused" };
/** The maximum. OpenSSL ignores the shifted clock of the other frozen data. */
const CERTIFICATE_DAYS = 3_650;

export async function freezeInit(release: Release, file: string): Promise<void> {
  const build = await buildRelease(release);
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-init-"));
  const cli = (...args: string[]) =>
    promisify(execFile)(process.execPath, [path.join(build, "dist/cli/child.js"), ...args], {
      cwd: folder,
      env: plainEnvironment(),
    });
  const machines = new Machines(path.join(folder, FOLDERS.machines), build, SUBNET);
  try {
    await machines.init();
    const certs = path.join(FOLDERS.machines, "admin/certs");
    await cli("certs", "renew", "--folder", certs, "--days", String(CERTIFICATE_DAYS));
    await machines.init("--refresh");
    machines.start();
    await machines.waitUntilSettled();
    await storeTask(machines, build);
    await machines.stop();

    if (release.formatVersion >= FIRST_FORMAT_WITH_CHART) {
      const image = "registry.example.com/taskmesh:1";
      await cli("init", "--kubernetes", "shop", "--image", image, "--out", FOLDERS.pods);
    }
    for (const name of readdirSync(folder, { recursive: true, encoding: "utf8" }))
      if (name.endsWith(".log")) rmSync(path.join(folder, name));
    await pack(file, folder, readdirSync(folder));
  } finally {
    await machines.stop();
    rmSync(folder, { recursive: true });
  }
}

async function storeTask({ connection }: Machines, build: string): Promise<void> {
  const { type, data, queue } = STORED_TASK;
  const load = createRequire(path.join(build, "package.json"));
  const { connect, defineTasks, task } = load("taskmesh/client") as typeof sdk;
  const tasks = defineTasks({ [type]: task() });
  const client = await connect({ ...connection, tasks });
  await client.queues.pause(queue);
  await client.submit(type, data, { queue });
  await client.close();
}
