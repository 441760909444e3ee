// Tests the checks and warnings for a Redis server at startup.
import { createServer } from "node:net";
import { afterEach, expect, it } from "vitest";
import { requireRedis } from "../../../../src/launcher/redis/redis-ping.js";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { NodeRedis } from "../../../../src/node/context/node-redis.js";
import { keyPrefix } from "../../../../src/platform/redis/endpoint.js";
import { RedisServer } from "../../../support/redis-server.js";
import { waitFor } from "../../../support/wait-for.js";

const TIMEOUT_MS = 2_000;
const KEY_PREFIX = keyPrefix("taskmesh");
const EVICTION_WARNING = "Redis has maxmemory-policy allkeys-lru: when full, it evicts tasks";

let server: RedisServer | undefined;
let stopFakeRedis: (() => void) | undefined;
afterEach(async () => {
  await server?.stop();
  server = undefined;
  stopFakeRedis?.();
});

const bulk = (text: string): string => `$${text.length}\r\n${text}\r\n`;
/** The fake server's replies to every command except INFO. */
const RESPONSES: ReadonlyMap<string, string> = new Map([
  ["CLIENT", "+OK\r\n"],
  ["EVAL", "*0\r\n"],
  ["EVALSHA", "*0\r\n"],
  ["SUBSCRIBE", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"],
]);

/** Starts a fake Redis that reports `version`, and returns its port. */
async function startFakeRedis(version: string): Promise<number> {
  const info = `# Server\r\nredis_version:${version}\r\nrole:master\r\nloading:0\r\n`;
  const fake = createServer((socket) => {
    socket
      .on("error", () => undefined)
      .on("data", (bytes) => {
        for (const [, command] of bytes.toString().matchAll(/\*\d+\r\n\$\d+\r\n(\w+)/g)) {
          socket.write(RESPONSES.get(command?.toUpperCase() ?? "") ?? bulk(info));
        }
      });
  });
  await new Promise<void>((resolve) => fake.listen(0, "127.0.0.1", resolve));
  stopFakeRedis = () => fake.close();
  const address = fake.address();
  return typeof address === "object" && address !== null ? address.port : 0;
}

it.each(["5.0.6", "6.0.16"])(
  "an old Redis is rejected with the required version: %s",
  async (version) => {
    const port = await startFakeRedis(version);

    await expect(
      requireRedis({ url: `redis://127.0.0.1:${port}` }, TIMEOUT_MS, KEY_PREFIX, () => undefined),
    ).rejects.toThrow(
      `cannot be used (it is Redis ${version}); taskmesh needs Redis 6.2 or newer, or Valkey`,
    );
  },
);

it.each(["6.2.0", "7.2.4", "10.0.1"])("a supported version is accepted: %s", async (version) => {
  const port = await startFakeRedis(version);

  await requireRedis({ url: `redis://127.0.0.1:${port}` }, TIMEOUT_MS, KEY_PREFIX, () => undefined);
});

it.each([
  ["noeviction", []],
  ["allkeys-lru", [expect.stringContaining(`WARNING: ${EVICTION_WARNING}`)]],
  ["allkeys-random", [expect.stringContaining("it evicts tasks")]],
  ["volatile-lru", []],
  ["volatile-ttl", []],
])("`up` warns if Redis evicts keys: maxmemory-policy %s", async (policy, warnings) => {
  const started = await RedisServer.start({ args: ["--maxmemory-policy", policy] });
  server = started;
  const logged: string[] = [];

  await requireRedis({ url: started.url }, TIMEOUT_MS, KEY_PREFIX, (line) => logged.push(line));

  expect(logged).toEqual(warnings);
});

it("a node warns about an eviction policy that changed while Redis was down", async () => {
  const started = await RedisServer.start();
  server = started;
  const redis = new NodeRedis({
    config: configSchema.parse({}),
    nodeId: "n1",
    endpoint: { url: started.url },
  });
  const warnings: string[] = [];
  redis.onWarning((warning) => warnings.push(warning));
  try {
    await waitFor("the node is connected to Redis", () => redis.state.connected);
    expect(warnings).toEqual([]);

    await started.restart(["--maxmemory-policy", "allkeys-lru"]);

    await waitFor("the eviction warning is reported", () =>
      warnings.some((one) => one.startsWith(EVICTION_WARNING)),
    );
  } finally {
    redis.close();
  }
});
