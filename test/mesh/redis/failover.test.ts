// Tests a Sentinel failover to a replica that lacks the latest writes. The mesh must restore them and move
// every connection to the new primary.
import { afterAll, expect } from "vitest";
import { EventClient } from "../../support/event-client.js";
import { meshStories } from "../../support/mesh-stories.js";
import { RedisGroup } from "../../support/redis-group.js";
import type { RedisServer } from "../../support/redis-server.js";
import { standingOf } from "../../support/redis-standing.js";
import { waitFor } from "../../support/wait-for.js";

let group: RedisGroup;
afterAll(() => group.stop(), 30_000);

const story = meshStories(async () => {
  group = await RedisGroup.start({ password: "secret" });
  return { redis: { server: group.first, settings: group.settings } };
});

/** Returns the names of the mesh's connections, including duplicates. */
function connections(redis: RedisServer): Promise<string[]> {
  return redis.ask(async (client) => {
    const list = String(await client.call("CLIENT", "LIST"));
    return [...list.matchAll(/ name=(taskmesh-\S+)/g)].map(([, name = ""]) => name).sort();
  });
}

async function appliedIndex(redis: RedisServer): Promise<number> {
  return (await standingOf(redis, "test")).appliedIndex;
}

story("the primary is killed, and its replica lacks the last writes", async (mesh) => {
  const events = new EventClient(`${mesh.http.url}/events?only=task`);
  try {
    await waitFor("the event stream is open", () => events.isOpen);
    const load = mesh.load();
    await mesh.workGoesOn(50);
    const before = await connections(group.first);
    expect(before.length).toBeGreaterThanOrEqual(3 * 5 + 2);

    await group.detachReplica();
    await mesh.workGoesOn(100);
    const written = await waitFor("the primary reports its applied index", () => appliedIndex(group.first));
    await group.first.kill();
    group.second.thaw();
    const found = await waitFor("the replica reports its applied index", () => appliedIndex(group.second));
    expect(found).toBeLessThan(written);
    await mesh.degraded(/Redis/);
    await mesh.workGoesOn(20);

    await group.promoted();
    await mesh.healthy();
    await waitFor("every connection has moved to the new primary", async () => {
      const now = await connections(group.second);
      if (now.join() !== before.join()) throw new Error(`${now.join()} for ${before.join()}`);
      return true;
    });
    await waitFor("the new primary has passed the old primary's applied index", async () => {
      return (await appliedIndex(group.second)) > written;
    });
    // Exercises both subscribers, to the applied index and to events.
    const last = await mesh.submit({ type: "note" });
    const id = last?.id ?? "";
    expect((await mesh.http.ended(id)).status).toBe("completed");
    await waitFor("the task's completion event has arrived", () => events.statusesOf(id).includes("completed"));
    await mesh.startNode("n4");
    await mesh.whole(4);
    await load.stop();
    const refused = mesh.history.submissions.filter(({ kind }) => kind !== "acknowledged");
    expect(refused).toEqual([]);
  } finally {
    events.close();
  }
});

story("the replica is promoted while the old primary still responds", async (mesh) => {
  await group.first.restart();
  await group.whole();
  const old = await group.primary();
  const load = mesh.load();
  await mesh.workGoesOn(50);
  const before = await connections(old);

  await group.promote();
  await group.promoted(group.otherThan(old));
  await waitFor("every connection has moved to the new primary", async () => {
    return (await connections(group.otherThan(old))).join() === before.join();
  });

  await mesh.healthy();
  await mesh.workGoesOn(50);
  await load.stop();
});
