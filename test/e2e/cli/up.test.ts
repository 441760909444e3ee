// End-to-end tests of `taskmesh up`: the mesh runs tasks, recovers from crashes and leaves no process behind.
import type { ChildProcess } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { START_CONCURRENCY } from "../../../src/launcher/mesh/mesh-launcher.js";
import { findRedisServer } from "../../../src/launcher/redis/redis-server.js";
import { freePorts } from "../../support/free-ports.js";
import { descendantsOf } from "../../support/process-tree.js";
import {
  buildCli,
  cli,
  waitForExit,
  type ProcessResult,
  isRunning,
  startCli,
} from "../../support/built-cli.js";

/** More nodes than fit in one startup group. */
const NODE_COUNT = START_CONCURRENCY + 1;
const ONE_NODE = ["--nodes", "1"];
const WAIT = { timeout: 30_000, interval: 100 };

interface UpProcess {
  readonly process: ChildProcess;
  readonly exited: Promise<ProcessResult>;
  readonly gateway: string;
}

interface Worker {
  readonly id: string;
  readonly pid: number;
  readonly state: string;
}

let dataDir: string;
let env: NodeJS.ProcessEnv;
let started: UpProcess[] = [];

beforeAll(() => buildCli(), 120_000);
beforeEach(async (context) => {
  if (findRedisServer() === undefined) context.skip("redis-server is missing");
  dataDir = mkdtempSync(path.join(tmpdir(), "taskmesh-up-"));
  const [gatewayPort, grpcPort] = await freePorts(1 + NODE_COUNT);
  env = {
    TASKMESH_DATA: dataDir,
    TASKMESH_GATEWAY_PORT: String(gatewayPort),
    TASKMESH_GRPC_PORT: String(grpcPort),
    TASKMESH_LOG_LEVEL: "warn",
  };
});
afterEach(async () => {
  for (const up of started) {
    up.process.kill("SIGTERM");
    await up.exited;
  }
  if (started.length > 0) rmSync(dataDir, { recursive: true, force: true });
  started = [];
});

async function up(args: readonly string[] = []): Promise<UpProcess> {
  const child = startCli(["up", "--json", ...args], env);
  const run = waitForExit(child);
  let output = "";
  child.stdout?.on("data", (chunk: Buffer) => (output += chunk.toString()));
  const gatewayUrl = await Promise.race([
    vi.waitFor(
      () => /^\{"gateway":"([^"]+)"/m.exec(output)?.[1] ?? Promise.reject(new Error(output)),
      {
        timeout: 60_000,
        interval: 100,
      },
    ),
    run.then((result) => Promise.reject(new Error(result.stderr))),
  ]);
  const result = { process: child, exited: run, gateway: gatewayUrl };
  started.push(result);
  return result;
}

/** Waits until every node has attached: before that its pid is 0, and a signal to 0 hits the test runner. */
function workersOf({ gateway }: UpProcess): Promise<readonly Worker[]> {
  return vi.waitFor(async () => {
    const response = await fetch(`${gateway}/workers`);
    const { workers } = (await response.json()) as { workers: Worker[] };
    expect(workers.filter(({ pid }) => pid === 0)).toEqual([]);
    return workers;
  }, WAIT);
}

const redisPid = (): number =>
  (JSON.parse(readFileSync(path.join(dataDir, "redis/redis.json"), "utf8")) as { pid: number }).pid;

describe("taskmesh up", { timeout: 120_000 }, () => {
  test("starts a mesh that runs a task, restarts a killed node, and cleans up on SIGTERM", async () => {
    const mesh = await up();
    const pids = [...(await workersOf(mesh)).map((worker) => worker.pid), redisPid()];
    expect(pids).toHaveLength(4);
    expect(readFileSync(path.join(dataDir, ".gitignore"), "utf8")).toBe("*\n");

    const submitted = await cli([
      "submit",
      "process",
      "hi",
      "--wait",
      "--json",
      "--url",
      mesh.gateway,
    ]);
    expect(JSON.parse(submitted.stdout)).toMatchObject({ status: "completed" });

    const victim = (await workersOf(mesh)).find((worker) => worker.id === "n2");
    if (victim === undefined) throw new Error("there is no n2");
    process.kill(victim.pid, "SIGKILL");
    await vi.waitFor(async () => {
      const restarted = (await workersOf(mesh)).find((worker) => worker.id === "n2");
      expect(restarted?.state).toBe("active");
      expect(restarted?.pid).not.toBe(victim.pid);
      pids.push(restarted?.pid ?? victim.pid);
    }, WAIT);

    mesh.process.kill("SIGTERM");
    expect((await mesh.exited).code).toBe(0);
    expect(pids.filter(isRunning)).toEqual([]);
  });

  test("rejects a data directory or port that is in use", async () => {
    const mesh = await up(ONE_NODE);

    const sameFolder = await cli(["up"], env);
    const otherDataDir = path.join(dataDir, "other");
    const samePort = await cli(["up", "--data", otherDataDir], env);

    expect(sameFolder).toMatchObject({ code: 1, stdout: "" });
    expect(sameFolder.stderr).toContain(
      `is in use by another "taskmesh up" (process ${mesh.process.pid} on host`,
    );
    const [firstPart = ""] = samePort.stderr.split(" (");
    const ownerSuffix = process.platform === "linux" ? " by pid " : "";
    expect(firstPart).toContain(
      `taskmesh: port ${env["TASKMESH_GATEWAY_PORT"]} on 127.0.0.1 is in use${ownerSuffix}`,
    );
    expect(samePort.stderr).toContain("(change it with TASKMESH_GATEWAY_PORT or gateway.port)\n");
    expect(readFileSync(path.join(otherDataDir, ".gitignore"), "utf8")).toBe("*\n");
  });
});

describe("taskmesh up with more than one startup group", { timeout: 180_000 }, () => {
  const firstGroupLine = `taskmesh: n1 to n${START_CONCURRENCY} run: ${START_CONCURRENCY} of ${NODE_COUNT} nodes`;

  /** Starts `up` and waits until it prints `line`. */
  async function startUpUntilLine(line: string) {
    const child = startCli(["up", "--nodes", String(NODE_COUNT)], env);
    const exited = waitForExit(child);
    started.push({ process: child, exited, gateway: "" });
    let output = "";
    child.stderr?.on("data", (chunk: Buffer) => (output += chunk.toString()));
    await vi.waitFor(() => expect(output).toContain(line), { timeout: 60_000, interval: 10 });
    const descendantPids = await vi.waitFor(() => {
      const found = descendantsOf(child.pid ?? 0);
      expect(found.length).toBeGreaterThan(START_CONCURRENCY);
      return found.map(({ pid }) => pid);
    });
    return { child, exited, descendantPids };
  }

  test("bootstraps the mesh with the first group, joins the rest and reports progress", async () => {
    const mesh = await up(["--nodes", String(NODE_COUNT)]);

    await vi.waitFor(async () => {
      const active = (await workersOf(mesh)).filter(({ state }) => state === "active");
      expect(active).toHaveLength(NODE_COUNT);
    }, WAIT);
    mesh.process.kill("SIGTERM");
    const { stderr } = await mesh.exited;
    expect(stderr).toContain(
      `taskmesh: starting ${NODE_COUNT} nodes, ${START_CONCURRENCY} at a time\n${firstGroupLine}\n`,
    );
  });

  test("leaves no process behind when it is stopped during startup", async () => {
    const { child, exited, descendantPids } = await startUpUntilLine(firstGroupLine);

    child.kill("SIGINT");

    expect((await exited).code).toBe(0);
    expect(descendantPids.filter(isRunning)).toEqual([]);
  });

  test("leaves no process behind when it is killed while its nodes load their code", async () => {
    const { child, descendantPids } = await startUpUntilLine("taskmesh: starting");

    child.kill("SIGKILL");

    await vi.waitFor(() => expect(descendantPids.filter(isRunning)).toEqual([]), WAIT);
  });
});
