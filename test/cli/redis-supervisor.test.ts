// Tests the Redis that `up` starts. Its data survives restarts, and it exits with its parent.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import {
  appendFileSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Redis } from "ioredis";
import { afterEach, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { pingRedis } from "../../src/cli/launcher/redis/redis-ping.js";
import { findRedisServer } from "../../src/cli/launcher/redis/redis-server.js";
import { keyPrefix } from "../../src/platform/redis/endpoint.js";
import { freePort } from "../support/redis-server.js";
import { buildCli, isRunning, packageRoot, plainEnvironment } from "./built-cli.js";

const redisBinary = findRedisServer();
const KEYS = keyPrefix("taskmesh");
const supervisorScript = path.join(packageRoot, "dist/cli/launcher/redis/redis-keeper.js");
const WAIT = { timeout: 20_000, interval: 50 };

let folder: string;
let port: number;
let url: string;
let parents: ChildProcess[] = [];

beforeAll(() => buildCli(), 120_000);
beforeEach(async (context) => {
  if (redisBinary === undefined) context.skip("redis-server is missing");
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keeper-"));
  port = await freePort();
  url = `redis://127.0.0.1:${port}`;
  parents = [];
});
afterEach(async () => {
  if (parents.length === 0) return;
  for (const parent of parents) parent.kill("SIGKILL");
  await vi.waitFor(() => expect(isRunning(redisPid())).toBe(false), WAIT);
  rmSync(folder, { recursive: true, force: true });
});

/** Starts a process that only spawns a Redis supervisor, as `up` does. */
async function startParent(): Promise<{ parent: ChildProcess; supervisorPid: number }> {
  const args = JSON.stringify([supervisorScript, redisBinary, folder, String(port)]);
  const script = `
    const child = require("node:child_process").spawn(process.execPath, ${args}, {
      stdio: ["ignore", "ignore", "ignore", "ipc"],
    });
    console.log(child.pid);
    process.on("SIGTERM", () => child.kill("SIGTERM"));
    child.on("exit", (code) => process.exit(code ?? 1));`;
  const parent = spawn(process.execPath, ["-e", script], {
    env: plainEnvironment(),
    stdio: ["ignore", "pipe", "inherit"],
  });
  parents.push(parent);
  const [output] = (await once(parent.stdout, "data")) as [Buffer];
  await vi.waitFor(async () => expect(await pingRedis(url, 1_000, KEYS)).toBeUndefined(), WAIT);
  return { parent, supervisorPid: Number(output.toString()) };
}

function redisPid(): number {
  const text = readFileSync(path.join(folder, "redis.json"), "utf8");
  return (JSON.parse(text) as { pid: number }).pid;
}

describe("the Redis supervisor", () => {
  test("stops Redis when its parent gets SIGKILL", async () => {
    const { parent } = await startParent();
    const pid = redisPid();

    parent.kill("SIGKILL");

    await vi.waitFor(() => expect(isRunning(pid)).toBe(false), WAIT);
  });

  test("stops Redis gracefully on SIGTERM and keeps the data for the next start", async () => {
    const { parent } = await startParent();
    const first = new Redis(url);
    await first.set("key", "value");
    first.disconnect();
    parent.kill("SIGTERM");
    const [code] = (await once(parent, "exit")) as [number | null];
    expect(code).toBe(0);

    await startParent();

    const second = new Redis(url);
    expect(await second.get("key")).toBe("value");
    second.disconnect();
  });

  test.for<[string, RegExp, (file: string) => void]>([
    ["zeros at the end of the log", /\.aof$/, (file) => appendFileSync(file, Buffer.alloc(12))],
    ["an unknown command", /\.aof$/, (file) => appendFileSync(file, "*1\r\n$2\r\nNO\r\n")],
    ["a truncated base file", /\.rdb$/, (file) => truncateSync(file, 20)],
    ["a missing base file", /\.rdb$/, (file) => rmSync(file)],
    ["an invalid manifest", /\.manifest$/, (file) => writeFileSync(file, "invalid\n")],
  ])("moves the data files aside and starts after %s", async ([, pattern, damage], context) => {
    const { parent } = await startParent();
    parent.kill("SIGTERM");
    await once(parent, "exit");
    const names = readdirSync(folder, { recursive: true, encoding: "utf8" });
    const name = names.find((one) => pattern.test(one)) ?? context.skip("Redis 6 has one file");
    damage(path.join(folder, name));

    await startParent();

    expect(readdirSync(path.join(folder, "damaged"))).toHaveLength(1);
  });

  test("replaces a Redis orphaned by a killed supervisor and keeps its data", async () => {
    const { parent, supervisorPid } = await startParent();
    const client = new Redis(url);
    client.on("error", () => undefined);
    await client.set("key", "value");
    const orphanPid = redisPid();
    process.kill(supervisorPid, "SIGKILL");
    await once(parent, "exit");
    expect(isRunning(orphanPid)).toBe(true);

    port = await freePort();
    url = `redis://127.0.0.1:${port}`;
    await startParent();

    expect(isRunning(orphanPid)).toBe(false);
    client.disconnect();
    const second = new Redis(url);
    expect(await second.get("key")).toBe("value");
    second.disconnect();
  });
});
