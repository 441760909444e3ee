// Tests that an unusable configured Redis is reported, with advice, before anything starts.
import { afterEach, beforeAll, describe, expect, test } from "vitest";
import { findRedisServer } from "../../../src/launcher/redis/redis-server.js";
import { freePorts } from "../../support/free-ports.js";
import { RedisServer, type RedisServerOptions } from "../../support/redis-server.js";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";

let redis: RedisServer | undefined;

beforeAll(() => buildCli(), 120_000);
afterEach(async () => {
  await redis?.stop();
  redis = undefined;
});

async function startRedis(options: RedisServerOptions): Promise<RedisServer> {
  redis = await RedisServer.start(options);
  return redis;
}

async function up(env: NodeJS.ProcessEnv): Promise<ProcessResult> {
  const [gateway = 0, grpc = 0] = await freePorts(4);
  const ports = { TASKMESH_GATEWAY_PORT: String(gateway), TASKMESH_GRPC_PORT: String(grpc) };
  return cli(["up"], { ...ports, ...env });
}

async function node(env: NodeJS.ProcessEnv): Promise<ProcessResult> {
  const [port = 0] = await freePorts(1);
  return cli(["node", "--id", "n1", "--port", String(port)], env);
}

describe.each([
  ["up", up],
  ["node", node],
])("taskmesh %s", { timeout: 60_000, skip: findRedisServer() === undefined }, (_name, start) => {
  test("rejects a wrong or missing Redis password without printing it", async () => {
    const { port } = await startRedis({ password: "secret" });
    const wrongPassword = await start({ REDIS_URL: `redis://:mistaken@127.0.0.1:${port}` });
    const missing = await start({ REDIS_URL: `redis://127.0.0.1:${port}` });

    expect([wrongPassword.code, missing.code]).toEqual([1, 1]);
    expect(wrongPassword.stderr).toContain(
      `Redis at redis://:***@127.0.0.1:${port} cannot be used`,
    );
    expect(wrongPassword.stderr).toContain("WRONGPASS");
    expect(missing.stderr).toContain("NOAUTH");
    expect(missing.stderr).toContain("set the user and password in REDIS_URL or redis.url");
    expect(wrongPassword.stderr + wrongPassword.stdout).not.toContain("mistaken");
  });

  test("rejects a read-only replica and names its primary", async () => {
    const { url } = await startRedis({ args: ["--replicaof", "127.0.0.1", "1"] });

    const { code, stderr } = await start({ REDIS_URL: url });

    expect(code).toBe(1);
    expect(stderr).toContain(
      "cannot be used (it is a read-only replica of 127.0.0.1:1); connect to its",
    );
  });
});

test("up lists the sentinels that it tried if none responds", async () => {
  const { code, stderr } = await up({ TASKMESH_REDIS_SENTINELS: "127.0.0.1:1" });

  expect(code).toBe(1);
  expect(stderr).toContain("Redis of the group mymaster (sentinels 127.0.0.1:1) is unreachable");
});
