// Two meshes on different shards of a real Redis Cluster. The tests run in order and share both.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { withRedis } from "../../../../src/cli/commands/redis/redis-access.js";
import { connectRedis } from "../../../../src/node/recovery/redis-evidence.js";
import { RedisKeys } from "../../../../src/queue/redis/keys.js";
import { inspectRedis } from "../../../../src/platform/redis/inspection.js";
import { createLogger } from "../../../../src/platform/telemetry/logger.js";
import { keyCount, RedisCluster } from "../../../support/redis-cluster.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

let cluster: RedisCluster;
/** Starts on shard 0. Every fault is injected into this mesh. */
let faultyMesh: TestMesh;
/** Stays on shard 1. */
let stableMesh: TestMesh;

beforeAll(async () => {
  cluster = await RedisCluster.start();
  // Neither URL names the server that holds the mesh's keys.
  faultyMesh = await startMesh({
    name: await cluster.meshNameOn(0),
    redis: { server: cluster.primary(2) },
  });
  stableMesh = await startMesh({
    name: await cluster.meshNameOn(1),
    nodes: 1,
    redis: { server: cluster.replica(0) },
  });
}, 120_000);

afterAll(async () => {
  try {
    await Promise.all([faultyMesh.close(), stableMesh.close()]);
  } finally {
    await cluster.stop();
  }
});

async function expectNoLossDuring(fault: () => Promise<void>): Promise<void> {
  const meshes = [faultyMesh, stableMesh];
  const loads = meshes.map((mesh) => mesh.load());
  try {
    for (const mesh of meshes) await mesh.waitForAcknowledgements(30);
    await fault();
    for (const mesh of meshes) await mesh.waitUntilHealthy();
    for (const mesh of meshes) await mesh.waitForAcknowledgements(30);
  } finally {
    await Promise.all(loads.map((load) => load.stop()));
  }
  for (const mesh of meshes) {
    expect(await mesh.violations()).toEqual([]);
    const { id } = await mesh.http.submit({ type: "note" });
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "completed" });
  }
}

function shardsOf({ config }: TestMesh): Promise<boolean[]> {
  return Promise.all(
    [0, 1, 2].map(async (shard) => (await keyCount(cluster.primary(shard), config.mesh)) > 0),
  );
}

describe("Redis Cluster", { timeout: 120_000 }, () => {
  test("each mesh keeps its keys on its own shard", async () => {
    expect(await shardsOf(faultyMesh)).toEqual([true, false, false]);
    expect(await shardsOf(stableMesh)).toEqual([false, true, false]);
  });

  test("commands reach the right shard through any node", async () => {
    const { mesh } = faultyMesh.config;
    const keys = new RedisKeys(mesh);
    const logger = createLogger({ log: { level: "silent", format: "json" } });
    for (const { url } of cluster.servers) {
      expect(await inspectRedis({ url }, 10_000, keys.prefix)).toMatchObject({ kind: "usable" });
      const client = await connectRedis({ endpoint: { url }, mesh, timeoutMs: 10_000, logger });
      expect(await client.exists(keys.applied).finally(() => client.disconnect())).toBe(1);
      await withRedis({ redis: url }, async (connection) => {
        expect(await connection.redis.exists(new RedisKeys(connection.mesh).applied)).toBe(0);
      });
    }
  });

  test("a slot migration under load loses nothing", async () => {
    const { mesh } = faultyMesh.config;
    await expectNoLossDuring(() =>
      cluster.migrate(mesh, cluster.primary(0), cluster.primary(2), async () => {
        await faultyMesh.waitUntilDegraded(/slot is being migrated/);
        await faultyMesh.waitForAcknowledgements(30);
        await stableMesh.waitUntilHealthy();
      }),
    );

    expect(await shardsOf(faultyMesh)).toEqual([false, false, true]);
    // Subscribers have left too, so the old shard can be removed.
    await expect
      .poll(() => cluster.primary(0).withClient((client) => client.pubsub("CHANNELS")))
      .toEqual([]);
  });

  test("a failover of the URL's server to a stale replica loses nothing", async () => {
    const [primary, replica] = [cluster.primary(2), cluster.replica(2)];
    await expectNoLossDuring(async () => {
      // An unknown user keeps the replica from reconnecting, so it misses the next writes.
      await replica.set("masteruser", "nobody");
      await replica.set("masterauth", "wrong");
      await replica.set("cluster-replica-validity-factor", 0);
      await primary.withClient((client) => client.call("CLIENT", "KILL", "TYPE", "replica"));
      const { id } = await faultyMesh.http.submit({ type: "note" });
      await faultyMesh.http.waitUntilFinished(id);
      await faultyMesh.waitForAcknowledgements(30);
      expect(await replica.withClient((client) => client.keys(`*${id}`))).toEqual([]);

      await primary.kill();
      await faultyMesh.waitUntilDegraded(/Redis/);
      await replica.set("cluster-replica-no-failover", "no");
    });

    expect(await replica.withClient((client) => client.info("replication"))).toContain(
      "role:master",
    );
  });
});
