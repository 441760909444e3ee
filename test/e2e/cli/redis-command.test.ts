// Tests that `taskmesh redis` explains keys and decodes task records without writing anything.
import { Redis } from "ioredis";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { registryKeyKinds, RegistryKeys } from "../../../src/platform/discovery/keys.js";
import { queueKeyKinds } from "../../../src/queue/redis/key-kinds.js";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import {
  AppliedLog,
  assign,
  dead,
  definition,
  finish,
  submit,
} from "../../support/queue/redis/applied-log.js";
import { RedisServer } from "../../support/redis-server.js";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";

let server: RedisServer;
let redis: Redis;
let log: AppliedLog;
beforeAll(async () => {
  buildCli();
  server = await RedisServer.start();
  redis = new Redis(server.url);
  log = new AppliedLog(redis, "test");
  await log.append([submit("a", "b"), assign(["a"])]);
  await log.append(finish(dead("a", 1)));
}, 120_000);
afterAll(async () => {
  redis.disconnect();
  await server.stop();
});

const runRedisCommand = (...args: string[]): Promise<ProcessResult> =>
  cli(["redis", ...args, "--redis", server.url], { TASKMESH_MESH: "test", COLUMNS: "80" });

/** Returns an example of every key that the class can generate. */
function keysOf(keys: RedisKeys | RegistryKeys): string[] {
  const methods = Object.getOwnPropertyNames(Object.getPrototypeOf(keys));
  const generated = methods
    .filter((name) => name !== "constructor")
    .flatMap((name) =>
      (Reflect.get(keys, name) as (...parts: string[]) => string | string[]).call(keys, "x", "x"),
    );
  return [...Object.values(keys).filter((key) => typeof key === "string"), ...generated];
}

describe("the key reference", () => {
  test("covers every key that the queue and the registry can generate", () => {
    const reference = [...queueKeyKinds("m"), ...registryKeyKinds("m")];
    // Two adjacent parts may be passed as one argument or as two.
    const documented = reference.flatMap(({ key }) =>
      [/<[^>]+>(:<[^>]+>)?/g, /<[^>]+>/g].map((part) => key.replaceAll(part, "x")),
    );
    const isPrefix = (key: string) => key.endsWith(":");

    const keys = [...keysOf(new RedisKeys("m")), ...keysOf(new RegistryKeys("m"))];
    expect(keys.length).toBeGreaterThan(20);
    for (const key of keys.filter((one) => !isPrefix(one))) expect(documented).toContain(key);
  });

  test("covers every key in Redis with the correct type", async () => {
    const reference = queueKeyKinds("test").map(({ key, type }) => ({
      type,
      pattern: new RegExp(`^${key.replaceAll(/[{}]/g, "\\$&").replaceAll(/<[^>]+>/g, ".+")}$`),
    }));

    for (const key of await redis.keys("*")) {
      const kind = reference.find(({ pattern, type }) => type !== "channel" && pattern.test(key));
      expect([key, kind?.type]).toEqual([key, await redis.type(key)]);
    }
  });
});

describe("taskmesh redis", () => {
  test("describes the keys and their sizes in 80 columns", async () => {
    const { code, stdout } = await runRedisCommand();

    expect(code).toBe(0);
    expect(stdout).toMatch(/^all +zset \(2\) every task/m);
    expect(stdout).toMatch(/^dead +zset \(1\) dead letters/m);
    for (const line of stdout.split("\n")) expect(line.length).toBeLessThanOrEqual(80);
  });

  test("task prints the decoded record and the sets that contain it", async () => {
    const before = await redis.dbsize();
    const { code, stdout } = await runRedisCommand("task", "a");

    expect(code).toBe(0);
    expect(stdout).toMatch(/^key +\{tm:test\}:task:a \(string, \d+ bytes\)$/m);
    expect(stdout).toMatch(/^status +dead$/m);
    expect(stdout).toMatch(/^lane +5:default: priority and queue$/m);
    expect(stdout).toMatch(/^data +"Hello World" \(13 bytes, in the record\)$/m);
    expect(stdout).toMatch(/^member of +all by \d+, dead by \d+, ended:dead by \d+$/m);
    expect(await redis.dbsize()).toBe(before);
  });

  test("task prints the whole record as JSON", async () => {
    const { stdout } = await runRedisCommand("task", "b", "--json");

    expect(JSON.parse(stdout)).toMatchObject({
      id: "b",
      status: "pending",
      lane: "5:default",
      data: { text: '"Hello World"' },
      definition: { type: "process" },
    });
  });

  test("task shows debouncing and retention, and the sets that they use", async () => {
    const options = { debounce: { key: "doc", delayMs: 0 }, retention: { deadMs: 90_000 } };
    await log.append([submit({ ...definition("c"), ...options }), assign(["c"])]);
    await log.append(finish(dead("c", log.lastIndex)));

    const { stdout } = await runRedisCommand("task", "c");

    expect(stdout).toMatch(/^debounce +doc \(0s after the latest submission\)$/m);
    expect(stdout).toMatch(/^retention +dead or cancelled: 1m30s$/m);
    expect(stdout).toContain("ended:dead:own");
    expect(stdout).toContain("keyed:debounce:doc");
  });

  test("reports a missing task or Redis URL in one line", async () => {
    const missing = await runRedisCommand("task", "nobody");
    expect([missing.code, missing.stderr]).toEqual([
      1,
      `taskmesh: there is no record of a task nobody in ${server.url}\n`,
    ]);

    const unknown = await cli(["redis"]);
    expect(unknown.code).toBe(2);
    expect(unknown.stderr).toMatch(/^taskmesh: no Redis is configured .*set --redis, .*\n$/);

    const invalid = await cli(["redis", "--redis", "host:6379"]);
    expect([invalid.code, invalid.stderr]).toEqual([
      2,
      "taskmesh: --redis host:6379: expected redis://host:port\n",
    ]);
  });
});
