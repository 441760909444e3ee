// Tests the registry on a full Redis that evicts every key with a TTL.
import { beforeEach, expect, test } from "vitest";
import { NameTaken } from "../../../../src/platform/discovery/errors.js";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import { encodeNodeRecord } from "../../../../src/platform/discovery/records.js";
import { recordOf, useRegistryFixture } from "./registry-harness.js";

const keys = new RegistryKeys("test");
const neverAborted = new AbortController().signal;
const fixture = useRegistryFixture();

beforeEach(async () => {
  await fixture.redis.set("maxmemory-policy", "volatile-lru");
  await fixture.redis.set("maxmemory", "1kb");
});

/** Returns the node ids that a newly started process would find. */
async function discoveredIds(): Promise<string[]> {
  const registry = await fixture.bench.registry();
  registry.close();
  return registry.watch.records().map(({ id }) => id);
}

test("nodes are found until they leave", async () => {
  await fixture.bench.node("n1");
  const { writer } = await fixture.bench.node("n2");
  expect(await fixture.redis.withClient((client) => client.exists(keys.node("n1")))).toBe(0);
  await fixture.redis.withClient((client) => client.del(keys.index));

  expect(await discoveredIds()).toEqual(["n1", "n2"]);
  await writer.stop();
  expect(await discoveredIds()).toEqual(["n1"]);
});

test("a crashed node expires and leaves no keys", async () => {
  await fixture.bench.node("n1");
  const { registry } = await fixture.bench.node("n2");
  registry.close();

  await expect.poll(discoveredIds).toEqual(["n1"]);
  expect(await fixture.redis.withClient((client) => client.keys("*n2"))).toEqual([]);
});

test("nodes can bootstrap a mesh", async () => {
  const { registry } = await fixture.bench.node("n1");

  await registry.form({ nodeId: "n1", expectedNodes: 1, voters: 1, settleMs: 0 }, neverAborted);

  await expect.poll(() => registry.watch.formation?.members).toMatchObject([{ id: "n1" }]);
});

test("only one process at a time starts under a name", async () => {
  const registry = await fixture.bench.registry({ ttlMs: 1_000 });
  const start = (starter: string) =>
    registry.acquireStartupLock(
      { nodeId: "n1", starterId: starter, needsRedis: true },
      neverAborted,
    );
  const release = await start("a");

  await expect(start("b").finally(release)).rejects.toThrow(NameTaken);
});

test("workers:active is not evicted, and expires after the last node has stopped", async () => {
  const activeWorkers = () =>
    fixture.redis.withClient((client) => client.smembers("workers:active"));
  const registry = await fixture.bench.registry({ mesh: "taskmesh" });
  const writer = registry.createWriter(recordOf("n1"), undefined);
  await writer.start();
  await expect.poll(activeWorkers).toEqual(["n1"]);

  await writer.stop();
  registry.close();

  await expect.poll(activeWorkers).toEqual([]);
});

test("when Redis has free memory, a record has a TTL and is in the index", async () => {
  await fixture.redis.set("maxmemory", 0);
  const { writer } = await fixture.bench.node("n1");

  await fixture.redis.withClient(async (client) => {
    expect(await client.smembers(keys.index)).toEqual(["n1"]);
    expect(await client.get(keys.node("n1"))).toBe(encodeNodeRecord(writer.record));
    expect(await client.pttl(keys.node("n1"))).toBeGreaterThan(0);
  });
});
