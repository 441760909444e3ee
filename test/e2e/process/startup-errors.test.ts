// Tests that a failed `taskmesh up` prints one line, exits with an error code and leaves nothing running.
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { buildCli, waitForExit, isRunning, startCli } from "../../support/built-cli.js";
import { freePorts, isFree } from "../../support/free-ports.js";
import { descendantsOf } from "../../support/process-tree.js";

const EXIT_OK = 0;

let folder: string;
let ports: number[];
beforeAll(() => buildCli(), 120_000);
beforeEach(async () => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-refused-"));
  ports = await freePorts(4);
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

function environment(): NodeJS.ProcessEnv {
  return {
    TASKMESH_GATEWAY_PORT: String(ports[0]),
    TASKMESH_GRPC_PORT: String(ports[1]),
    TASKMESH_DATA: path.join(folder, "data"),
  };
}

/** Runs `up` until it exits, and reports any processes that it left running. */
async function runUp(args: readonly string[], env: NodeJS.ProcessEnv = environment()) {
  const child: ChildProcess = startCli(["up", ...args], env);
  const children = new Set<number>();
  const pollTimer = setInterval(() => {
    for (const { pid } of descendantsOf(child.pid ?? 0)) children.add(pid);
  }, 100);
  const result = await waitForExit(child);
  clearInterval(pollTimer);
  const leftover = [...children].filter((pid) => descendantsOf(pid).length > 0 || isRunning(pid));
  const lines = result.stderr.trimEnd().split("\n");
  return { code: result.code, lines, leftover };
}

describe("`up` fails with one line and leaves nothing behind for", () => {
  let portBlocker: Server;
  let takenPort: number;
  beforeAll(async () => {
    [takenPort = 0] = await freePorts(1);
    portBlocker = createServer().listen(takenPort, "127.0.0.1");
    await once(portBlocker, "listening");
  });
  afterAll(() => void portBlocker.close());

  /** On Linux, the message names the process that holds the port. */
  const portInUseLine = (setting: string): string => {
    const owner = process.platform === "linux" ? ` by pid ${process.pid} \\(.+\\)` : "";
    const line = `^taskmesh: port ${takenPort} on 127.0.0.1 is in use${owner} \\(change it with ${setting}\\)$`;
    return expect.stringMatching(new RegExp(line)) as string;
  };

  test("a gateway port in use", async () => {
    const env = { ...environment(), TASKMESH_GATEWAY_PORT: String(takenPort) };

    const { code, lines, leftover } = await runUp([], env);

    expect(lines).toEqual([portInUseLine("TASKMESH_GATEWAY_PORT or gateway.port")]);
    expect(code).not.toBe(EXIT_OK);
    expect(leftover).toEqual([]);
  });

  test("a node port in use", async () => {
    const env = { ...environment(), TASKMESH_GRPC_PORT: String(takenPort) };

    const { code, lines, leftover } = await runUp([], env);

    expect(lines).toEqual([portInUseLine("TASKMESH_GRPC_PORT or nodes.grpcPort")]);
    expect(code).not.toBe(EXIT_OK);
    expect(leftover).toEqual([]);
  });

  test("an unreachable REDIS_URL", async () => {
    const env = { ...environment(), REDIS_URL: "redis://127.0.0.1:1" };

    const { code, lines, leftover } = await runUp([], env);

    expect(lines).toHaveLength(1);
    expect(lines[0]).toContain("Redis at redis://127.0.0.1:1 is unreachable (ECONNREFUSED)");
    expect(code).not.toBe(EXIT_OK);
    expect(leftover).toEqual([]);
    expect(await Promise.all(ports.map(isFree))).toEqual([true, true, true, true]);
  });

  test("an unknown flag", async () => {
    const { code, lines, leftover } = await runUp(["--nods", "5"]);

    expect(lines).toEqual([expect.stringContaining("unknown option '--nods'")]);
    expect(code).not.toBe(EXIT_OK);
    expect(leftover).toEqual([]);
  });

  test("an out-of-range config value, reported with its file, line and key", async () => {
    const file = path.join(folder, "cluster.config.json");
    writeFileSync(file, '{\n  "nodes": { "count": 99 }\n}\n');

    const { code, lines, leftover } = await runUp(["--config", file]);

    expect(lines).toHaveLength(1);
    expect(lines[0]).toContain("cluster.config.json:2:");
    expect(lines[0]).toContain("nodes.count = 99");
    expect(code).not.toBe(EXIT_OK);
    expect(leftover).toEqual([]);
  });

  test("a handler module that does not exist", async () => {
    const file = path.join(folder, "cluster.config.json");
    writeFileSync(file, '{ "worker": { "handlers": "./absent.mjs" } }');

    const { code, lines, leftover } = await runUp(["--config", file]);

    expect(lines).toHaveLength(1);
    expect(lines[0]).toContain("absent.mjs");
    expect(code).not.toBe(EXIT_OK);
    expect(leftover).toEqual([]);
    expect(await Promise.all(ports.map(isFree))).toEqual([true, true, true, true]);
  });
});
