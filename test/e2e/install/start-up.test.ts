// Tests the commands on a machine where a dependency is missing or does not respond.
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  cpSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { exemptLoopback } from "../../../src/cli/connect/proxy-exemptions.js";
import {
  installRedisServer,
  userRedisDirectory,
} from "../../../src/launcher/redis/redis-install.js";
import { findRedisServer } from "../../../src/launcher/redis/redis-server.js";
import {
  buildCli,
  cli,
  type ProcessResult,
  waitForExit,
  isRunning,
  packageRoot,
  startCli,
} from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { waitFor } from "../../support/wait-for.js";

const TIMEOUT_MS = 120_000;

let home: string;
/** An environment whose PATH has only the programs that a test writes. */
let minimalEnv: NodeJS.ProcessEnv;

beforeAll(buildCli, TIMEOUT_MS);
beforeEach(() => {
  home = mkdtempSync(path.join(tmpdir(), "taskmesh-start-up-"));
  minimalEnv = { PATH: home, XDG_CACHE_HOME: home, TASKMESH_REDIS_SERVER: "" };
});
afterEach(() => rmSync(home, { recursive: true, force: true }));

function writeProgram(name: string, script: string): void {
  const text = `#!/bin/sh\nPATH=/usr/bin:/bin\n[ "$1" = --version ] && exit\n${script}\n`;
  writeFileSync(path.join(home, name), text, { mode: 0o755 });
}

async function meshEnvironment(): Promise<NodeJS.ProcessEnv> {
  const [gatewayPort, grpcPort] = await freePorts(2);
  return {
    TASKMESH_NODES: "1",
    TASKMESH_DATA: path.join(home, "data"),
    TASKMESH_GATEWAY_PORT: String(gatewayPort),
    TASKMESH_GRPC_PORT: String(grpcPort),
  };
}

describe("Ctrl+C during start-up", { timeout: TIMEOUT_MS }, () => {
  test("stops `up` and an installer that hangs", async (context) => {
    if (findRedisServer(minimalEnv) !== undefined) context.skip("redis-server cannot be hidden");
    const pidFile = path.join(home, "pid");
    writeProgram("conda", `echo $$ > ${pidFile}; exec sleep 600`);
    const up = startCli(["up"], { ...minimalEnv, ...(await meshEnvironment()) });
    const result = waitForExit(up);
    const pid = await waitFor(
      "the installer runs",
      () => Number(readFileSync(pidFile, "utf8")) || undefined,
    );

    up.kill("SIGINT");

    expect((await result).code).toBe(0);
    await waitFor("the installer exits", () => !isRunning(pid));
    expect(readdirSync(userRedisDirectory(minimalEnv))).toEqual([]);
  });

  test("stops `up` while its configured proxy never responds", async (context) => {
    if (findRedisServer() === undefined) context.skip("redis-server is missing");
    const proxy = createServer((socket) => socket.on("error", () => undefined).resume());
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    context.onTestFinished(() => void proxy.close());
    const up = startCli(["up"], {
      ...(await meshEnvironment()),
      TASKMESH_NODES_HOST: "127.0.0.2",
      grpc_proxy: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`,
      no_grpc_proxy: "localhost",
    });
    context.onTestFinished(() => void up.kill("SIGKILL"));
    const result = waitForExit(up);
    await once(proxy, "connection");

    up.kill("SIGINT");

    expect((await result).code).toBe(0);
  });
});

test("installing Redis falls back to the next method, and keeps only a program that runs", async () => {
  writeProgram("brew", "echo no network; exit 1");
  writeProgram("mamba", "exit 0");
  writeProgram("conda", 'mkdir -p "$4/bin" && cp "$0" "$4/bin/redis-server"');

  const failures = await installRedisServer(() => undefined, minimalEnv);

  expect(failures).toEqual([
    "brew install redis failed: no network",
    expect.stringMatching(/^mamba.*ENOENT/),
  ]);
  expect(readdirSync(userRedisDirectory(minimalEnv))).toHaveLength(2);
  expect(existsSync(path.join(userRedisDirectory(minimalEnv), "redis-server"))).toBe(true);
});

test.each([
  [{}, { no_proxy: "localhost,127.0.0.1,::1" }],
  [{ NO_PROXY: "corp,localhost" }, { no_proxy: "corp,localhost,127.0.0.1,::1" }],
  [
    { no_proxy: "*", no_grpc_proxy: "a" },
    { no_proxy: "*", no_grpc_proxy: "a,localhost,127.0.0.1,::1" },
  ],
])("loopback is added to the proxy exemptions %j", (lists, expected) => {
  const env = { https_proxy: "http://proxy.example", ...lists };

  exemptLoopback(env);

  expect(env).toMatchObject(expected);
});

describe("taskmesh worker", () => {
  test("relays arguments, signals and the exit code of the Python command", async () => {
    writeProgram("taskmesh-py", `trap 'exit 7' TERM; echo "$@"; while :; do sleep 0.1; done`);
    const worker = startCli(["worker", "-A", "tasks"], minimalEnv);
    const result = waitForExit(worker);
    await new Promise((resolve) => worker.stdout?.once("data", resolve));

    worker.kill("SIGTERM");

    expect(await result).toMatchObject({ code: 7, stdout: "worker -A tasks\n" });
  });

  test("names what is missing", async () => {
    expect((await cli(["worker"], minimalEnv)).stderr).toContain("needs taskmesh-py on PATH");
  });
});

describe("a package without a build", () => {
  function runScript(name: string, env: NodeJS.ProcessEnv): Promise<ProcessResult> {
    for (const folder of ["src/bootstrap", "src/lock"]) {
      cpSync(path.join(packageRoot, folder), path.join(home, folder), { recursive: true });
    }
    return waitForExit(spawn(process.execPath, [path.join(home, "src/bootstrap", name)], { env }));
  }

  test("explains how to reinstall it", async () => {
    expect((await runScript("taskmesh.mjs", {})).stderr).toContain("--ignore-scripts=false");
  });

  test("is not built by its own `npm ci`", async () => {
    const env = { npm_config_local_prefix: realpathSync(home) };

    expect(await runScript("prepare.mjs", env)).toEqual({ code: 0, stdout: "", stderr: "" });
  });

  test("rejects a global install from git with the command that works", async () => {
    const env = { npm_config_global: "true", _PACOTE_NO_PREPARE_: "git+file:///clone" };

    expect((await runScript("prepare.mjs", env)).stderr).toContain("npm pack --silent GIT_URL");
  });
});
