// Tests that GET /events reports changes to the leader, members, workers and Redis.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { type ClusterEvent, EventClient } from "../../support/event-client.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
let client: EventClient;
beforeAll(async () => {
  mesh = await startMesh();
  client = new EventClient(`${mesh.http.url}/events?only=cluster`);
});
afterAll(async () => {
  client.close();
  await mesh.close();
});

const waitForState = (
  label: string,
  matches: (state: ClusterEvent) => boolean,
): Promise<ClusterEvent> => waitFor(label, () => client.cluster.slice(-1).find(matches), 30_000);
const activeMemberIds = ({ members }: ClusterEvent): string[] =>
  members.filter(({ state }) => state === "active").map(({ id }) => id);

describe("cluster events", () => {
  test("begin with the mesh's current state", async () => {
    const state = await waitForState(
      "all three members are active",
      (one) => activeMemberIds(one).length === 3,
    );

    expect(state.leader?.id).toBe(await mesh.leader());
    expect(state.redis.connected).toBe(true);
  });

  test("report a new leader", async () => {
    const before = await mesh.leader();
    await mesh.http.expectOk("POST", "/cluster/transfer", {});

    const state = await waitForState("another node is the leader", ({ leader, members }) => {
      const leaderIds = members.filter(({ role }) => role === "leader").map(({ id }) => id);
      return leader !== null && leader.id !== before && leaderIds[0] === leader.id;
    });
    expect(state.term).toBeGreaterThan(1);
  });

  test("report a node that is lost and then returns", async () => {
    const id = await mesh.follower();
    await mesh.stopNode(id);
    const afterLoss = await waitForState(
      "the stopped follower is inactive",
      (one) => activeMemberIds(one).length === 2,
    );
    expect(activeMemberIds(afterLoss)).not.toContain(id);

    await mesh.startNode(id);
    await waitForState("the follower has rejoined", (one) => activeMemberIds(one).includes(id));
  });

  test("report a Redis outage", async () => {
    await mesh.redis.stop();
    await waitForState("Redis is away", ({ redis }) => !redis.connected);
  });

  test("omit task events with only=cluster", () => {
    expect(client.changes).toEqual([]);
  });
});
