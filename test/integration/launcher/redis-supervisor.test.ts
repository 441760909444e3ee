// Tests the Redis that a launcher starts. Its data survives restarts, and it exits with its parent.
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  appendFileSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import type { Redis } from "ioredis";
import { pino } from "pino";
import { beforeEach, expect, onTestFinished, test, vi } from "vitest";
import {
  DATA_DIRECTIVES,
  type Directive,
  redisSpec,
} from "../../../src/launcher/redis/redis-process.js";
import { findRedisServer } from "../../../src/launcher/redis/redis-server.js";
import { SupervisedChild } from "../../../src/launcher/children/supervised-child.js";
import { withClient } from "../../../src/platform/redis/sentinel.js";
import { freePort } from "../../support/redis-server.js";
import { buildCli, isRunning, packageRoot, plainEnvironment } from "../../support/built-cli.js";

const program = findRedisServer() ?? "";
const password = 'a "quoted"\\ pass\nword ü';
let folder: string;

beforeEach((context) => {
  if (program === "") context.skip("redis-server is missing");
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh redis ü-"));
  context.onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
});

async function startRedis(...extra: Directive[]) {
  const port = await freePort();
  const url = `redis://127.0.0.1:${port}`;
  const call = <T>(use: (redis: Redis) => Promise<T>) => withClient({ url, password }, 10_000, use);
  const reports: string[] = [];
  const spec = redisSpec({
    ...{ name: "redis", program, folder, url, env: plainEnvironment(), restart: false },
    report: (line) => reports.push(line),
    directives: () => [
      ["bind", "127.0.0.1"],
      ["port", port],
      ["requirepass", password],
      ...DATA_DIRECTIVES,
      ...extra,
    ],
    checkReadiness: () => call((redis) => redis.ping()).then(() => undefined, String),
  });
  const child = new SupervisedChild(spec, pino({ level: "silent" }));
  onTestFinished(() => child.kill());
  await child.start();
  return { child, call, reports };
}

test("Redis stops when its parent gets SIGKILL", async () => {
  buildCli();
  const lifeline = path.join(packageRoot, "dist/platform/lifeline/lifeline.js");
  const command = [
    program,
    "--bind",
    "127.0.0.1",
    "--port",
    String(await freePort()),
    "--save",
    "",
  ];
  const script = `import(${JSON.stringify(lifeline)}).then(({ spawnTied }) =>
    console.log(String(spawnTied(${JSON.stringify(command)}, process.env, "redis.log").pid)))`;
  const parent = spawn(process.execPath, ["-e", script], { cwd: folder, env: plainEnvironment() });
  const pid = Number(String(await once(parent.stdout, "data")));
  const url = `redis://127.0.0.1:${command[4]}`;
  await vi.waitFor(() => withClient({ url }, 1_000, (redis) => redis.ping()));
  expect(isRunning(pid)).toBe(true);

  parent.kill("SIGKILL");

  await vi.waitFor(() => expect(isRunning(pid)).toBe(false));
});

test("a graceful stop keeps the data for the next start", async () => {
  const first = await startRedis();
  await first.call((redis) => redis.set("key", "value"));
  await first.child.stop();

  const second = await startRedis();

  expect(await second.call((redis) => redis.get("key"))).toBe("value");
});

test("a start replaces a Redis that still runs in the folder, and keeps its data", async () => {
  const first = await startRedis();
  await first.call((redis) => redis.set("key", "value"));
  const orphanPid = first.child.pid ?? process.pid;

  const second = await startRedis();

  expect(isRunning(orphanPid)).toBe(false);
  expect(await second.call((redis) => redis.get("key"))).toBe("value");
});

test("a rejected setting is reported with Redis's reason", async () => {
  await expect(startRedis(["appendonly", "maybe"])).rejects.toThrow(/exit code 1.*'yes' or 'no'/);
});

test.for<[string, RegExp, (file: string) => void]>([
  ["zeros at the end of the log", /\.aof$/, (file) => appendFileSync(file, Buffer.alloc(12))],
  ["an unknown command", /\.aof$/, (file) => appendFileSync(file, "*1\r\n$2\r\nNO\r\n")],
  ["a truncated base file", /\.rdb$/, (file) => truncateSync(file, 20)],
  ["a missing base file", /\.rdb$/, (file) => rmSync(file)],
  ["an invalid manifest", /\.manifest$/, (file) => writeFileSync(file, "invalid\n")],
])("a start moves the data files aside after %s", async ([, pattern, damage], context) => {
  await (await startRedis()).child.stop();
  const names = readdirSync(folder, { recursive: true, encoding: "utf8" });
  const name = names.find((one) => pattern.test(one)) ?? context.skip("Redis 6 has one file");
  damage(path.join(folder, name));

  const { reports } = await startRedis();

  expect(readdirSync(path.join(folder, "damaged"))).toHaveLength(1);
  expect(reports).toEqual([expect.stringContaining("could not load its data files")]);
});
