// Looks for tasks that completed 14 hours ago, on a mesh that `taskmesh up` has created without a retention setting.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { cli } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";

const NIGHT_MS = 14 * 3_600_000;
const PRELOAD = new URL("../../support/moved-clock.mjs", import.meta.url).href;

test(
  "a new mesh finds last night's task, and an older one says why not",
  { timeout: 180_000 },
  async () => {
    const clocks = mkdtempSync(path.join(tmpdir(), "taskmesh-clocks-"));
    onTestFinished(() => rmSync(clocks, { recursive: true }));
    const env = { CLOCK_FOLDER: clocks, NODE_OPTIONS: `--import ${PRELOAD}` };
    const mesh = await MeshProcess.start({ nodes: 1, env });
    onTestFinished(() => mesh.close());
    const run = (...args: string[]) => cli([...args, "--config", mesh.configFile]);
    const restartAfter = async (change: () => void): Promise<void> => {
      await mesh.signal("SIGTERM");
      change();
      await mesh.startAgain();
    };
    const { id } = await mesh.http.submit({ type: "process", data: "invoice-17" });
    await mesh.http.waitUntilFinished(id);

    await restartAfter(() => writeFileSync(path.join(clocks, "n1"), String(NIGHT_MS)));

    const reach = /reach back to \S+, 14h(\dm)? ago \(retention: at most 7d and 500,000 tasks\)/;
    expect((await run("tasks", "--search", "invoice-17")).stdout).toContain(id);
    expect((await run("why", id)).stderr).toMatch(reach);
    expect((await run("why", "invoice-18")).stderr).toMatch(reach);
    expect(await run("tasks", "--search", "invoice-18")).toMatchObject({
      ...{ code: 0, stdout: "no tasks\n" },
      stderr: expect.stringMatching(reach) as string,
    });
  },
);
