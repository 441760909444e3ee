// Uses what `taskmesh init` of each release wrote, unchanged, with this build.
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { extract } from "tar";
import { describe, expect, onTestFinished, test } from "vitest";
import { Machines } from "../../../bench/restart/machines.js";
import { CHART_FOLDER } from "../../../src/cli/init/machine-config.js";
import { loadConfig } from "../../../src/platform/config/load.js";
import { connect } from "../../../src/sdk/client/index.js";
import { createWorker } from "../../../src/sdk/worker/index.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";
import { configOf, objectsIn } from "../deploy/chart/release.js";
import { frozenFile, PARTS, readJson } from "./frozen-files.js";
import { RELEASES } from "./releases.js";
import { FIRST_FORMAT_WITH_CHART, FOLDERS, STORED_TASK, SUBNET } from "./stored-init.js";

const FIRST_FORMAT_WITH_CONNECTION_STRING = 7;
const hasHelm = spawnSync("helm", ["version"]).status === 0;
const releases = RELEASES.filter(({ formatVersion }) => formatVersion >= PARTS.init.sinceFormat);

async function unpack(formatVersion: number, name: string): Promise<string> {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-init-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  await extract({ file: frozenFile("init", formatVersion), cwd: folder, preserveOwner: false });
  return path.join(folder, name);
}

describe.each(releases)("init of format $formatVersion", ({ formatVersion }) => {
  test("has machines that start with their task, for the same application", async () => {
    buildCli();
    const machines = new Machines(
      await unpack(formatVersion, FOLDERS.machines),
      packageRoot,
      SUBNET,
    );
    onTestFinished(() => machines.stop());
    machines.start();
    await machines.waitUntilReady();
    const connection =
      formatVersion >= FIRST_FORMAT_WITH_CONNECTION_STRING
        ? { connectionString: machines.connectionString }
        : machines.connection;
    const client = await connect(connection);
    onTestFinished(() => client.close());
    const handlers = { [STORED_TASK.type]: () => "current" };
    const worker = createWorker({ ...connection, handlers, stopOnSignals: false, log() {} });
    onTestFinished(() => worker.stop());
    await worker.start();

    const tasks = [];
    for await (const task of client.list()) tasks.push(task);
    expect(tasks).toMatchObject([{ ...STORED_TASK, status: "pending" }]);
    await client.queues.resume(STORED_TASK.queue);
    expect(await client.handle(STORED_TASK.type, tasks[0].id).result()).toBe("current");
  });

  if (formatVersion < FIRST_FORMAT_WITH_CHART) return;

  test.skipIf(!hasHelm)("has values that the chart accepts (needs helm)", async () => {
    const folder = path.join(await unpack(formatVersion, FOLDERS.pods), "kubernetes");
    const [values, secrets] = ["values.json", "secrets.json"].map((name) =>
      path.join(folder, name),
    );
    const args = ["template", "taskmesh", CHART_FOLDER, "-f", values, "-f", secrets];
    const { ok, output } = await runProgram("helm", args);
    expect(ok, output).toBe(true);

    const all = objectsIn(output);
    const [pods] = all("StatefulSet");
    const file = path.join(folder, "rendered.json");
    writeFileSync(file, configOf(pods.spec.template));
    const { config } = loadConfig({ file, env: { TASKMESH_NODES_ADVERTISE_HOST: "pod" } });
    expect(config).toMatchObject({ mesh: "taskmesh", nodes: { count: 3 } });
    expect(pods.metadata).toMatchObject({ name: "taskmesh", namespace: "shop" });
    expect(pods.spec.template.spec.containers[0].image).toBe("registry.example.com/taskmesh:1");
    const stored = readJson(secrets) as { secrets: Record<string, Record<string, string>> };
    for (const [name, entries] of Object.entries(stored.secrets)) {
      const secret = all("Secret").find(({ metadata }) => metadata.name === `taskmesh-${name}`);
      for (const [key, text] of Object.entries(entries)) expect(secret?.data[key]).toBe(btoa(text));
    }
  });
});
