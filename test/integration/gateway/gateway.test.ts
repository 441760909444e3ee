// Tests the whole gateway with a real registry: discovery, startup, shutdown and port conflicts.
import { createServer } from "node:http";
import { pino } from "pino";
import { afterAll, afterEach, beforeAll, expect, it } from "vitest";
import { PortTaken } from "../../../src/rpc/transport/errors.js";
import { configSchema, type Config } from "../../../src/platform/config/schema.js";
import { startGateway, type RunningGateway } from "../../../src/gateway/gateway.js";
import { RegistryHarness, recordOf } from "../platform/discovery/registry-harness.js";
import { freePort, RedisServer } from "../../support/redis-server.js";
import { until } from "../../support/platform/discovery/until.js";
import { FakeNode } from "../../support/gateway/fake-node.js";

const logger = pino({ level: "silent" });
let redis: RedisServer;
let node: FakeNode;
let harness: RegistryHarness;
let gateway: RunningGateway | undefined;

beforeAll(async () => {
  redis = await RedisServer.start();
  harness = new RegistryHarness(redis.url);
  node = new FakeNode("n1");
  await node.start();
  node.leader = { id: "n1", address: node.address };
  node.members = [{ id: "n1", address: node.address }];
});
afterEach(async () => {
  await gateway?.stop();
  gateway = undefined;
});
afterAll(async () => {
  node.kill();
  await harness.close();
  await redis.stop();
});

async function configFor(port?: number): Promise<Config> {
  return configSchema.parse({
    mesh: "test",
    redis: { url: redis.url },
    gateway: { port: port ?? (await freePort()), retryForMs: 10_000 },
  });
}

const submit = (target: RunningGateway) =>
  fetch(`http://${target.host}:${target.port}/tasks`, {
    method: "POST",
    body: '{"type":"process"}',
    headers: { "content-type": "application/json" },
  });

it("accepts a task through a node that registers after the gateway starts", async () => {
  gateway = await startGateway({ config: await configFor(), logger });
  const pendingResponse = submit(gateway);
  const registry = await harness.registry();
  const writer = registry.createWriter({ ...recordOf("n1"), address: node.address }, undefined);
  await writer.start();

  expect((await pendingResponse).status).toBe(201);
  await writer.stop();
});

it("continues without Redis once it knows a node", async () => {
  gateway = await startGateway({ config: await configFor(), logger });
  const registry = await harness.registry();
  const writer = registry.createWriter({ ...recordOf("n1"), address: node.address }, undefined);
  await writer.start();
  expect((await submit(gateway)).status).toBe(201);

  await redis.kill();

  expect((await submit(gateway)).status).toBe(201);
  await redis.restart();
  await writer.stop();
});

it("reports a port that is in use", async () => {
  const port = await freePort();
  const conflictingServer = createServer();
  await new Promise<void>((resolve) => conflictingServer.listen(port, "127.0.0.1", resolve));

  await expect(startGateway({ config: await configFor(port), logger })).rejects.toThrow(PortTaken);
  await new Promise((resolve) => conflictingServer.close(resolve));
});

it("finishes in-flight requests and aborts waits when it stops", async () => {
  gateway = await startGateway({ config: await configFor(), logger });
  const registry = await harness.registry();
  const writer = registry.createWriter({ ...recordOf("n1"), address: node.address }, undefined);
  await writer.start();
  const { id } = (await (await submit(gateway)).json()) as { id: string };
  const { host, port } = gateway;
  node.holdReads = true;
  const read = fetch(`http://${host}:${port}/tasks/${id}?wait=30s`);
  await until(() => node.reads.some((request) => request.id === id));

  await gateway.stop();

  expect((await read).status).toBe(503);
  await expect(fetch(`http://${host}:${port}/health/live`)).rejects.toThrow();
  node.holdReads = false;
  await writer.stop();
});
