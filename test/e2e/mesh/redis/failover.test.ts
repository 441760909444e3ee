// Tests a Sentinel failover to a replica that lacks the latest writes. The mesh must restore them and move
// every connection to the new primary.
import { afterAll, expect } from "vitest";
import { EventClient } from "../../../support/event-client.js";
import { meshTests } from "../../../support/mesh-tests.js";
import { RedisGroup } from "../../../support/redis-group.js";
import type { RedisServer } from "../../../support/redis-server.js";
import { replicationStateOf } from "../../../support/redis-replication.js";
import { waitFor } from "../../../support/wait-for.js";

let group: RedisGroup;
afterAll(() => group.stop(), 30_000);

const meshTest = meshTests(async () => {
  group = await RedisGroup.start({ password: "secret" });
  return { redis: { server: group.first, settings: group.settings } };
});

/** Returns the names of the mesh's connections, including duplicates. */
function connectionNames(redis: RedisServer): Promise<string[]> {
  return redis.withClient(async (client) => {
    const list = String(await client.call("CLIENT", "LIST"));
    return [...list.matchAll(/ name=(taskmesh-\S+)/g)].map(([, name = ""]) => name).sort();
  });
}

async function appliedIndex(redis: RedisServer): Promise<number> {
  return (await replicationStateOf(redis, "test")).appliedIndex;
}

meshTest("the primary is killed, and its replica lacks the last writes", async (mesh) => {
  const events = new EventClient(`${mesh.http.url}/events?only=task`);
  try {
    await waitFor("the event stream is open", () => events.isOpen);
    const load = mesh.load();
    await mesh.waitForAcknowledgements(50);
    const before = await connectionNames(group.first);
    expect(before.length).toBeGreaterThanOrEqual(3 * 5 + 2);

    await group.detachReplica();
    await mesh.waitForAcknowledgements(100);
    const primaryIndex = await waitFor("the primary reports its applied index", () =>
      appliedIndex(group.first),
    );
    await group.first.kill();
    group.second.thaw();
    const replicaIndex = await waitFor("the replica reports its applied index", () =>
      appliedIndex(group.second),
    );
    expect(replicaIndex).toBeLessThan(primaryIndex);
    await mesh.waitUntilDegraded(/Redis/);
    await mesh.waitForAcknowledgements(20);

    await group.waitForPromotion();
    await mesh.waitUntilHealthy();
    await waitFor("every connection has moved to the new primary", async () => {
      const current = await connectionNames(group.second);
      if (current.join() !== before.join())
        throw new Error(`${current.join()} for ${before.join()}`);
      return true;
    });
    await waitFor("the new primary has passed the old primary's applied index", async () => {
      return (await appliedIndex(group.second)) > primaryIndex;
    });
    // Exercises both subscribers, to the applied index and to events.
    const last = await mesh.submit({ type: "note" });
    const id = last?.id ?? "";
    expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
    await waitFor("the task's completion event has arrived", () =>
      events.statusesOf(id).includes("completed"),
    );
    await mesh.startNode("n4");
    await mesh.ready(4);
    await load.stop();
    const unacknowledged = mesh.history.submissions.filter(({ kind }) => kind !== "acknowledged");
    expect(unacknowledged).toEqual([]);
  } finally {
    events.close();
  }
});

meshTest("the replica is promoted while the old primary still responds", async (mesh) => {
  await group.first.restart();
  await group.waitUntilHealthy();
  const oldPrimary = await group.primary();
  const load = mesh.load();
  await mesh.waitForAcknowledgements(50);
  const before = await connectionNames(oldPrimary);

  await group.promote();
  await group.waitForPromotion(group.otherThan(oldPrimary));
  await waitFor("every connection has moved to the new primary", async () => {
    return (await connectionNames(group.otherThan(oldPrimary))).join() === before.join();
  });

  await mesh.waitUntilHealthy();
  await mesh.waitForAcknowledgements(50);
  await load.stop();
});
