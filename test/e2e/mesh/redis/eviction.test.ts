// A mesh on a full Redis with a volatile-* eviction policy, the default of many hosted services.
import { afterAll, beforeAll, expect, test } from "vitest";
import type { RaftNode } from "../../../../src/raft/index.js";
import { registryLookup } from "../../../../src/sdk/client/registry-lookup.js";
import { RedisServer } from "../../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const LARGE_TASK = { type: "note", data: { text: "x".repeat(100_000) } };

let mesh: TestMesh;
beforeAll(async () => {
  const args = ["--maxmemory", "16mb", "--maxmemory-policy", "volatile-lru"];
  mesh = await startMesh({ nodes: 1, redis: { server: await RedisServer.start({ args }) } });
  await mesh.http.expectOk("POST", "/queues/default/pause");
});
afterAll(() => mesh.close());

test("accepts tasks while Redis can evict the cache of another application", async () => {
  await mesh.redis.withClient(async (client) => {
    const value = "x".repeat(10_000);
    for (let i = 0; i < 2_000; i++) await client.set(`cache:${i}`, value, "EX", 3_600);
    expect(await client.info("stats")).not.toContain("evicted_keys:0");
  });

  for (let i = 0; i < 30; i++) {
    expect(await mesh.http.call("POST", "/tasks", LARGE_TASK)).toMatchObject({ status: 201 });
  }
});

test("can be found, joined, verified, snapshotted and restored when nothing is left to evict", async () => {
  const { id } = await mesh.http.submit({ type: "note" });
  await mesh.redis.set("maxmemory", "1mb");
  await mesh.waitUntilDegraded(/maxmemory/);

  await mesh.startNode("n2");
  await mesh.ready(2);
  const nodes = await registryLookup({ url: mesh.redis.url, mesh: mesh.config.mesh })();
  expect(nodes).toMatchObject([{ id: "n1" }, { id: "n2" }]);
  expect(await mesh.contradictions()).toEqual([]);
  for (const { raft } of mesh.nodes.values()) {
    await waitFor("a snapshot is taken", async () => {
      await (raft as RaftNode).takeSnapshot();
      return raft.snapshotIndex > 0;
    });
  }

  await mesh.wipeRedis();
  await waitFor("the queue resumes", () => mesh.http.expectOk("POST", "/queues/default/resume"));
  await waitFor("the backlog runs", () => mesh.journal.starts().has(id));
  await mesh.redis.set("maxmemory", "16mb");
  await mesh.waitUntilHealthy();
  expect(await mesh.contradictions()).toEqual([]);
});
