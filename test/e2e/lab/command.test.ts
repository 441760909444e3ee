import { type ChildProcess, spawn } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { type ProcessResult, waitForExit, plainEnvironment } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshHttp } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import { withBodies, withRealCode } from "../../support/lab-solutions.js";
import { PLACEHOLDER } from "../../../lab/cli/stub.js";

const READY_TIMEOUT_MS = 60_000;

let directory = "";
beforeEach(() => {
  directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-test-"));
});
afterEach(() => rmSync(directory, { recursive: true }));

function start(args: readonly string[], env: NodeJS.ProcessEnv = {}): ChildProcess {
  const entry = path.join(import.meta.dirname, "../../../lab/lab.mjs");
  return spawn(process.execPath, [entry, "--dir", directory, ...args], {
    env: plainEnvironment(env),
  });
}

const lab = (...args: string[]): Promise<ProcessResult> => waitForExit(start(args));

test("an exercise is created, fails, passes and is listed as passed", async () => {
  expect((await lab("fence")).stdout).toContain("Created");
  expect(readFileSync(path.join(directory, "fence.ts"), "utf8")).toContain(PLACEHOLDER);

  withBodies(directory, "fence", "return true;");
  const failed = await lab("fence");
  expect(failed.code).toBe(1);
  expect(failed.stdout).toMatch(/FAILED: fencing.*Trace.*docs\/concepts\/fault-tolerance\.md/s);

  withRealCode(directory, "fence");
  const passed = await lab("fence");
  expect(passed.code).toBe(0);
  expect(passed.stdout).toContain("PASSED");
  expect((await lab()).stdout).toMatch(/1\. vote .* not started.*8\. fence +Fencing +passed/s);
});

test.each([
  [["votes"], "Choose from: vote, count"],
  [["mesh", "vote"], 'You have not started "vote"'],
])("%j is rejected", async (args, message) => {
  const { code, stderr } = await lab(...args);

  expect(code).toBe(2);
  expect(stderr).toContain(message);
});

test("a real mesh runs the learner's code and removes its data when stopped", async () => {
  const marker = path.join(directory, "called");
  const record = `process.getBuiltinModule("node:fs").writeFileSync(${JSON.stringify(marker)}, "");`;
  withRealCode(directory, "vote", [
    "const hasVoteAvailable =",
    `${record} const hasVoteAvailable =`,
  ]);
  withRealCode(directory, "lease");
  const [gatewayPort, grpcPort] = await freePorts(4);
  const child = start(["mesh"], {
    TASKMESH_GATEWAY_PORT: String(gatewayPort),
    TASKMESH_GRPC_PORT: String(grpcPort),
  });
  const exited = waitForExit(child);
  let output = "";
  child.stdout?.on("data", (chunk: Buffer) => (output += chunk.toString()));
  try {
    const data = await waitFor(
      "the mesh is ready",
      () => /^ +data +(.+)$/m.exec(output)?.[1],
      READY_TIMEOUT_MS,
    );
    const http = new MeshHttp(`http://127.0.0.1:${gatewayPort}`);
    const { id } = await http.submit({ type: "process", data: "hello" });

    expect((await http.waitUntilFinished(id)).status).toBe("completed");
    expect(output).toContain("your code for: vote (not passed), lease (not passed)");
    expect([existsSync(marker), existsSync(data)]).toEqual([true, true]);

    child.kill("SIGTERM");
    await exited;
    expect(existsSync(data)).toBe(false);
  } finally {
    child.kill("SIGTERM");
    await exited;
  }
});
