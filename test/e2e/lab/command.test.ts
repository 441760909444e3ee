import { type ChildProcess, spawn } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { type ProcessResult, waitForExit, plainEnvironment } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshHttp } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import { withBodies, withSolution } from "../../support/lab-solutions.js";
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
  expect(failed.stdout).toMatch(
    /FAILED: fencing.*Trace.*file:.*fence\.html.*4-fault-tolerance\.md/s,
  );
  expect(existsSync(path.join(directory, "fence.html"))).toBe(true);

  withSolution(directory, "fence");
  const passed = await lab("fence");
  expect(passed.code).toBe(0);
  expect(passed.stdout).toContain("PASSED");
  expect(existsSync(path.join(directory, "fence.html"))).toBe(false);
  expect((await lab()).stdout).toMatch(
    /1\. Service discovery.*not started.*fence +Fencing +passed/s,
  );
});

test.each([
  [["votes"], "Choose from: registry, detector"],
  [["mesh", "vote"], 'You have not started "vote"'],
])("%j is rejected", async (args, message) => {
  const { code, stderr } = await lab(...args);

  expect(code).toBe(2);
  expect(stderr).toContain(message);
});

test("the lesson's queue session runs on the learner's node, and survives a restart of all nodes", async () => {
  withSolution(directory, "replication");
  const lesson = readFileSync(
    path.join(import.meta.dirname, "../../../lab/stages/6-replication.md"),
    "utf8",
  );
  const session = /```text\n(submit .*?)```/s.exec(lesson)?.[1];
  const child = start(["queue"]);
  const outage = ["kill", "restart"].flatMap((verb) =>
    ["n1", "n2", "n3"].map((id) => `${verb} ${id}\n`),
  );
  child.stdin?.end(`${session}${outage.join("")}submit last\nwait\n`);
  const { stdout } = await waitForExit(child);

  expect(stdout.match(/^Error: .*/gm)).toEqual([expect.stringContaining("did not acknowledge")]);
  expect(stdout).toMatch(/leader .*\(partitioned\)/);
  const results = stdout
    .split("> wait")
    .at(-1)
    ?.match(/(?<=completed on n\d with fence \d+: ")\w+/g);
  expect(results).toEqual(["FIRST", "SECOND", "THIRD", "LAST"]);
});

test("a real mesh runs the learner's code and removes its data when stopped", async () => {
  const marker = path.join(directory, "called");
  const record = `process.getBuiltinModule("node:fs").writeFileSync(${JSON.stringify(marker)}, "");`;
  withSolution(directory, "vote", [
    "const hasVoteAvailable =",
    `${record} const hasVoteAvailable =`,
  ]);
  withSolution(directory, "lease");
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
    expect(output).toContain("your code for: lease (not passed), vote (not passed)");
    expect([existsSync(marker), existsSync(data)]).toEqual([true, true]);

    child.kill("SIGTERM");
    await exited;
    expect(existsSync(data)).toBe(false);
  } finally {
    child.kill("SIGTERM");
    await exited;
  }
});
