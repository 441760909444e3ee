// Tests the checks of the Redis user's permissions and the selected database. They run before any write and on
// every reconnect.
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { type AddressInfo, connect as dial, createServer } from "node:net";
import { join } from "node:path";
import { afterAll, afterEach, beforeAll, describe, expect, it } from "vitest";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { NodeRedis } from "../../../../src/node/context/node-redis.js";
import { RedisConnection } from "../../../../src/platform/redis/connection.js";
import { inspectRedis } from "../../../../src/platform/redis/inspection.js";
import { RedisServer } from "../../../support/redis-server.js";

const TIMEOUT_MS = 2_000;
const PREFIX = "{tm:taskmesh}:";
const SCRIPT_FOLDERS = ["src/queue/redis/scripts", "src/platform/discovery/scripts"];
const ACCESS_SCRIPT = readFileSync("src/platform/redis/scripts/access.lua", "utf8");

let server: RedisServer;
const cleanups: (() => void)[] = [];
beforeAll(async () => {
  server = await RedisServer.start({ args: ["--databases", "4"] });
});
afterEach(() => {
  for (const cleanup of cleanups.splice(0)) cleanup();
});
afterAll(() => server.stop());

async function userWith(...rules: string[]): Promise<string> {
  await server.withClient((redis) =>
    redis.call("ACL", "SETUSER", "u", "reset", "on", "nopass", "~*", "&*", "+@all", ...rules),
  );
  return `redis://u:any@127.0.0.1:${server.port}`;
}

const inspect = (url: string) => inspectRedis({ url }, TIMEOUT_MS, PREFIX);

function connect(url: string): RedisConnection {
  const connection = new RedisConnection({
    endpoint: { url },
    commandTimeoutMs: TIMEOUT_MS,
    name: "test",
  });
  cleanups.push(() => connection.close());
  return connection;
}

function nodeRedis(url: string): NodeRedis {
  const redis = new NodeRedis({ config: configSchema.parse({}), nodeId: "n1", endpoint: { url } });
  cleanups.push(() => redis.close());
  return redis;
}

const disconnected = (reason: string) => ({
  connected: false,
  error: expect.stringContaining(reason) as unknown as string,
});

describe("the commands in the access check", () => {
  it("cover every command that the scripts call", () => {
    const files = SCRIPT_FOLDERS.flatMap((folder) =>
      readdirSync(folder, { recursive: true, encoding: "utf8" })
        .filter((file) => file.endsWith(".lua"))
        .map((file) => join(folder, file)),
    );
    const called = new Set<string>();
    for (const file of files) {
      const calls = readFileSync(file, "utf8").matchAll(
        /(?:call|unchecked|in_chunks)\(\s*["']([A-Z]+)["']/g,
      );
      for (const [, command = ""] of calls) called.add(command);
    }
    expect(called.size).toBeGreaterThan(30);
    const checked = new Set(
      [...ACCESS_SCRIPT.matchAll(/\{ "([A-Z]+)"/g)].map(([, command]) => command),
    );
    expect([...called].filter((command) => !checked.has(command))).toEqual([]);
  });

  it("leave no keys behind", async () => {
    expect(await inspect(await userWith())).toMatchObject({ kind: "usable" });
    expect(await server.withClient((redis) => redis.keys("*"))).toEqual([]);
  });
});

describe("a user with restricted permissions", () => {
  it.each([
    ["-@stream", /may not call XADD, XRANGE, XREVRANGE, XREAD, XTRIM/],
    ["-zadd", /may not call ZADD/],
    ["-publish", /may not call PUBLISH/],
    ["-eval", /'eval'/],
    ["-evalsha", /'evalsha'/],
    ["-@scripting", /NOPERM/],
    ["-subscribe", /'subscribe'/],
    ["resetchannels", /PUBLISH/],
    ["-info", /'info'/],
  ])("is reported with the missing permission: %s", async (rule, reason) => {
    const result = await inspect(await userWith(rule));
    expect(result).toMatchObject({
      kind: "unusable",
      remedy: "grant that user all commands on the mesh's keys and channels",
    });
    expect("reason" in result && result.reason).toMatch(reason);
  });

  it.each(["%R~*", "~other:*"])(
    "is unusable without access to the mesh's keys: %s",
    async (keys) => {
      const url = await userWith("resetkeys", keys);
      expect(await inspect(url)).toMatchObject({ kind: "unusable" });
    },
  );

  it("is not confused with a full server", async () => {
    const url = await userWith();
    await server.set("maxmemory", 1);
    expect(await inspect(url)).toMatchObject({ kind: "usable" });
    await server.set("maxmemory", 0);
  });

  it("is detected on reconnect, and recovers when the permission is restored", async () => {
    const url = await userWith();
    const redis = nodeRedis(url);
    await expect.poll(() => redis.state).toMatchObject({ connected: true });

    await userWith("-@stream");
    await server.withClient((client) => client.call("CLIENT", "KILL", "USER", "u"));
    await expect.poll(() => redis.state).toMatchObject(disconnected("may not call XADD"));

    await userWith();
    await expect.poll(() => redis.state).toMatchObject({ connected: true });
  });
});

describe("a server that rejects undeclared script keys", () => {
  const REMEDY = "--default_lua_flags=allow-undeclared-keys";

  /** Starts a proxy that makes the access script run `onUndeclared` for a key that is not in KEYS. */
  async function startStrictProxy(onUndeclared: string): Promise<string> {
    const strict = `local real = redis
      local redis = { pcall = function(command, key, ...)
        if key and key ~= KEYS[1] then ${onUndeclared} end
        return real.pcall(command)
      end }\n${ACCESS_SCRIPT}`;
    const bulk = (text: string): string => `$${Buffer.byteLength(text)}\r\n${text}`;
    const proxy = createServer((client) => {
      const upstream = dial(server.port, "127.0.0.1").on("error", () => client.destroy());
      upstream.pipe(client);
      client
        .on("data", (data) =>
          upstream.write(String(data).replace(bulk(ACCESS_SCRIPT), bulk(strict))),
        )
        .on("error", () => undefined)
        .on("close", () => upstream.destroy());
    });
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    cleanups.push(() => proxy.close());
    return `redis://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  }

  it.each([
    'return { err = "ERR script tried accessing undeclared key, key: " .. key }',
    'error("script tried accessing undeclared key")',
    'error("bad lua script for redis cluster, all the keys that the script uses should be passed using the KEYS array")',
  ])("is reported with the remedy: %s", async (onUndeclared) => {
    const url = await startStrictProxy(onUndeclared);

    const result = await inspect(url);
    expect(result.kind === "unusable" && result.remedy).toContain(REMEDY);
    const redis = nodeRedis(url);
    await expect.poll(() => redis.state.error).toContain(REMEDY);
  });
});

describe("a database", () => {
  it("that exists is selected", async () => {
    const connection = connect(`${server.url}/3`);
    await expect.poll(() => connection.state).toMatchObject({ connected: true });
    await connection.client.set("here", "yes");

    await server.withClient(async (client) => {
      expect(await client.exists("here")).toBe(0);
      await client.select(3);
      expect(await client.exists("here")).toBe(1);
      await client.flushdb();
    });
  });

  it("that does not exist never falls back to database 0", async () => {
    const connection = connect(`${server.url}/99`);
    const writes = setInterval(() => {
      connection.client.set("astray", "yes").catch(() => undefined);
    }, 1);
    cleanups.push(() => clearInterval(writes));

    const reason = "database 99 cannot be selected: ERR DB index is out of range";
    await expect.poll(() => connection.state).toMatchObject(disconnected(reason));
    const result = await inspect(`${server.url}/99`);
    expect(result).toMatchObject({ kind: "unusable", reason });
    expect("remedy" in result && result.remedy).toContain("redis.database");
    expect(await server.withClient((client) => client.exists("astray"))).toBe(0);
  });

  it("that the user may not select never falls back to database 0, even on reconnect", async () => {
    const allowed = await userWith();
    const connection = connect(`${allowed}/2`);
    await expect.poll(() => connection.state).toMatchObject({ connected: true });

    await userWith("-select");
    await server.withClient((client) => client.call("CLIENT", "KILL", "USER", "u"));
    await expect
      .poll(() => connection.state)
      .toMatchObject(disconnected("database 2 cannot be selected"));

    await userWith();
    await expect.poll(() => connection.state).toMatchObject({ connected: true });
  });

  it.each(["/abc", "/70000", "/1/2", "/-1", "?db=abc"])(
    "must be a valid number in the configuration: %s",
    (path) => {
      const parsed = configSchema.safeParse({ redis: { url: `redis://host${path}` } });
      expect(parsed.error?.issues[0]?.message).toBe(
        "must end with a database number from 0 to 65535, or omit it",
      );
    },
  );

  it.each(["", "/", "/0", "/15", "?family=6"])("may be omitted or a valid number: %s", (path) => {
    expect(configSchema.safeParse({ redis: { url: `redis://host${path}` } }).success).toBe(true);
  });
});

describe("keys that hold another mesh's queue", () => {
  it("are left untouched, and the reason is reported", async () => {
    await server.withClient((client) => client.set(`${PREFIX}applied`, "7 1 7 other-mesh"));
    const redis = nodeRedis(server.url);
    redis.setOwner({ meshId: "this-mesh", supersedes: [] });

    await expect
      .poll(() => redis.state)
      .toMatchObject(disconnected("data of another mesh (other-mesh)"));

    await server.withClient((client) => client.del(`${PREFIX}applied`));
    await expect.poll(() => redis.state).toMatchObject({ connected: true });
  });
});
