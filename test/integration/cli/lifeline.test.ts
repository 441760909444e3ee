// Tests that a child of `up` exits soon after `up` does, whatever it is doing.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { afterEach, beforeAll, describe, expect, test, vi } from "vitest";
import { buildCli, isRunning, packageRoot, plainEnvironment } from "../../support/built-cli.js";

const lifelineUrl = pathToFileURL(
  path.join(packageRoot, "dist/platform/lifeline/lifeline.js"),
).href;
const WAIT = { timeout: 20_000, interval: 50 };

const parents: ChildProcess[] = [];
beforeAll(() => buildCli(), 120_000);
afterEach(() => {
  for (const parent of parents.splice(0)) parent.kill("SIGKILL");
});

/** Starts a parent that spawns a child as `up` does. The child then runs `code`. */
async function startPair(code: string): Promise<{ parent: ChildProcess; childPid: number }> {
  const child = `import("${lifelineUrl}").then(({ tieToParent }) => {
    tieToParent(100);
    process.send("tied", () => { ${code} });
  });`;
  const script = `
    const child = require("node:child_process").spawn(process.execPath, ["-e", ${JSON.stringify(child)}], {
      stdio: ["ignore", "ignore", "inherit", "ipc", "pipe"],
    });
    child.once("message", () => console.log(child.pid));`;
  const parent = spawn(process.execPath, ["-e", script], {
    env: plainEnvironment(),
    stdio: ["ignore", "pipe", "inherit"],
  });
  parents.push(parent);
  const [output] = (await once(parent.stdout, "data")) as [Buffer];
  return { parent, childPid: Number(output.toString()) };
}

describe("a child whose parent gets SIGKILL", () => {
  test.each([
    ["is busy", "for (;;);"],
    ["is slow to stop", "process.on('SIGTERM', () => {}); setInterval(() => {}, 1000);"],
  ])("exits even if it %s", async (_behaviour, code) => {
    const { parent, childPid } = await startPair(code);
    expect(isRunning(childPid)).toBe(true);

    parent.kill("SIGKILL");

    await vi.waitFor(() => expect(isRunning(childPid)).toBe(false), WAIT);
  });
});
