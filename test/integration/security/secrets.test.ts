// Puts each kind of secret in each option and setting, and checks that no error quotes it.
import { inspect } from "node:util";
import { assert, describe, expect, onTestFinished, test, vi } from "vitest";
import { LogFacts } from "../../../src/launcher/redis/server-log.js";
import { maskedValue, valueAt } from "../../../src/platform/config/explain.js";
import { variableOf } from "../../../src/platform/config/environment.js";
import { configLeaves } from "../../../src/platform/config/leaves.js";
import { loadConfig } from "../../../src/platform/config/load.js";
import { createClient as createRedisClient } from "../../../src/platform/redis/client.js";
import { formatEndpoint } from "../../../src/platform/redis/endpoint.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { connect, type ConnectOptions } from "../../../src/sdk/client/index.js";
import { startRelay } from "../../../src/sdk/outbox/index.js";
import { createWorker } from "../../../src/sdk/worker/index.js";
import { newToken } from "../../../src/security/access/access-token.js";
import { createAuthority, daysFromNow } from "../../../src/security/tls/authority.js";
import { RedisServer } from "../../support/redis-server.js";

const { token } = newToken();
const { certificate: ca, key } = await createAuthority("shop", daysFromNow(1));
const keyBody = key.replaceAll(/-----.*-----|\n/g, "");
const encodedKey = Buffer.from(key).toString("base64");
const PASSWORD = "hunter2hunter2";
/** Nothing listens there. */
const NODES = "127.0.4.9:1";

const SECRETS = Object.entries({
  token,
  "connection string": `taskmesh://:${token}@${NODES}`,
  "Redis URL": `redis://:${PASSWORD}@${NODES}`,
  key,
  "key with literal line breaks": key.replaceAll("\n", "\\n"),
  "truncated key": key.slice(0, -40),
  "key without its header": keyBody,
  "encoded key": encodedKey,
});
const FRAGMENTS = [
  token.slice(-30, -15),
  PASSWORD,
  keyBody.slice(48, 60),
  encodedKey.slice(110, 130),
];

function leaksOf(value: unknown): string[] {
  const text = inspect(value, { depth: null, showHidden: true, maxStringLength: null });
  return FRAGMENTS.some((fragment) => text.includes(fragment)) ? [text] : [];
}

async function errorOf(action: () => unknown): Promise<unknown> {
  try {
    await action();
    return undefined;
  } catch (error) {
    return error;
  }
}

describe.each(SECRETS)("a %s", (_name, secret) => {
  const misplaced = [
    secret,
    { connectionString: secret },
    { nodes: secret },
    { nodes: [NODES, `${secret}:1`] },
    { nodes: { url: secret } },
    { gateway: secret },
    { registry: { url: `redis://${NODES}`, mesh: secret } },
    { registry: { sentinels: [secret] } },
    ...[
      { token: secret },
      { token: `${secret} ` },
      { token: { file: secret } },
      { insecure: secret },
      { tls: secret },
      { tls: Buffer.from(secret) },
      { tls: { ca: secret } },
      { tls: { ca, mesh: secret } },
      { tls: { ca, certificate: secret, key: secret } },
      { tls: { ca, certificate: ca, key: secret } },
    ].map((credentials) => ({ nodes: NODES, ...credentials })),
  ] as ConnectOptions[];

  test("in any option of the SDK is not in the error", async () => {
    const errors = await Promise.all(
      misplaced.map(async (options) => {
        const connectError = await errorOf(() => connect(options, { timeoutMs: 50 }));
        assert(connectError instanceof Error);
        return [
          connectError,
          await errorOf(() => createWorker({ ...options, handlers: { a: () => 1 } })),
          await errorOf(() => taskmeshBackend(options)),
        ];
      }),
    );
    const relayError = await errorOf(() =>
      startRelay({ nodes: NODES, databaseUrl: `x:${secret}` }),
    );
    expect([...errors.flat(), relayError].flatMap(leaksOf)).toEqual([]);
  });

  test.each(["CONNECTION_STRING", "NODES", "TOKEN_FILE", "TLS_FOLDER"])(
    "in TASKMESH_%s is not in the error",
    async (name) => {
      onTestFinished(() => void vi.unstubAllEnvs());
      vi.stubEnv("TASKMESH_NODES", NODES);
      vi.stubEnv(`TASKMESH_${name}`, secret);
      const error = await errorOf(() => connect({ timeoutMs: 50 }));
      expect(error).toBeInstanceOf(Error);
      expect(leaksOf(error)).toEqual([]);
    },
  );

  test("in any setting is neither in the error nor shown", async () => {
    const env = Object.fromEntries(configLeaves.map(({ path }) => [variableOf(path), secret]));
    const error = await errorOf(() => loadConfig({ env }));
    const shown = configLeaves.map(({ path }) => maskedValue(path, secret));
    const faults = valueAt(error, ["faults"]);

    expect(faults).toContainEqual(expect.objectContaining({ source: "TASKMESH_TLS_KEY" }));
    expect(
      [error, await errorOf(() => loadConfig({ file: secret })), ...shown].flatMap(leaksOf),
    ).toEqual([]);
  });
});

test.each([
  [`redis://user:${PASSWORD}@host`, "redis://user:***@host"],
  [`redis://:a@${PASSWORD}@host/1`, "redis://:***@host/1"],
  [`redis://${PASSWORD}@host`, "redis://***@host"],
  [`redis://host?password=${PASSWORD}&db=1`, "redis://host?password=***&db=1"],
])("a Redis at %s is shown as %s", (url, shown) => {
  expect(formatEndpoint({ url })).toBe(shown);
});

test("the error of a rejected Redis login has no password", async () => {
  const server = await RedisServer.start({ password: "another" });
  onTestFinished(() => server.stop());
  const url = Object.assign(new URL(server.url), { password: PASSWORD }).href;
  const redis = createRedisClient({ url }, 10_000, {});
  onTestFinished(() => redis.disconnect());

  const error = await new Promise((resolve) => redis.on("error", resolve));

  expect(String(error)).toContain("WRONGPASS");
  expect(leaksOf(error)).toEqual([]);
});

test.each([
  [["*** FATAL CONFIG FILE ERROR ***", `>>> 'requirepass "\\x22${PASSWORD}"'`], "ERROR ***"],
  [["*** FATAL CONFIG FILE ERROR ***", `Invalid argument "${PASSWORD}`], "argument [hidden]"],
  [[`1:S # Unable to AUTH to MASTER: -ERR unknown command, with args '"${PASSWORD}'`], "[hidden]"],
])("the exit cause of Redis or Sentinel has no password after %j", (lines, cause) => {
  const facts = new LogFacts([`"${PASSWORD}`]);
  for (const line of lines) facts.add(line);
  expect(facts.exitCause).toContain(cause);
  expect(leaksOf(facts.exitCause)).toEqual([]);
});
