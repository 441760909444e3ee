// Runs a worker and a client on Bun and on Deno.
import { spawn } from "node:child_process";
import path from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { packageRoot, plainEnvironment, waitForExit } from "../../../support/built-cli.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { runProgram } from "../../../support/run-program.js";
import { waitFor } from "../../../support/wait-for.js";

const PROBES = path.join(import.meta.dirname, "runtime-probes.mjs");
const COMMAND = path.join(packageRoot, "src/bootstrap/taskmesh.mjs");
let mesh: MeshProcess;

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1, config: { retries: { backoff: { delayMs: 10 } } } });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
});
afterAll(() => mesh.close());

test.for([["bun"], ["deno", "run", "--allow-all", "--no-lock"]] as const)(
  "%s runs a worker and a command, but not a node",
  { timeout: 90_000 },
  async ([runtime, ...flags], { skip }) => {
    if (!(await runProgram(runtime, ["--version"])).ok) skip(`${runtime} is not installed`);
    const env = plainEnvironment({
      DENO_NO_UPDATE_CHECK: "1",
      DO_NOT_TRACK: "1",
    });
    const run = (...args: string[]) => {
      const child = spawn(runtime, [...flags, ...args], { env });
      onTestFinished(() => void child.kill("SIGKILL"));
      return waitForExit(child);
    };
    const nodes = [`127.0.0.1:${String(mesh.ports[1])}`];

    const { code, stdout, stderr } = await run(PROBES, runtime, JSON.stringify({ nodes }));

    expect(code, stderr).toBe(0);
    expect(JSON.parse(stdout)).toEqual({
      echoes: Array.from({ length: 50 }, (_, n) => n),
      timeout: expect.stringContaining("did not finish within 50 ms") as unknown,
      order: [1, 2],
      simulatedOrder: [1, 2],
      race: ["step", "revived", "step", "revived"],
      marked: expect.stringContaining('the name "after" is repeated') as unknown,
    });
    expect((await run(COMMAND, "--help")).stdout).toContain("Usage: taskmesh");
    expect((await run(COMMAND, "up", "--temporary")).stderr).toContain("nodes need Node.js");
  },
);
