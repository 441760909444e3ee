// Tests nodes that the leader cannot reach. A node that peers can reach hands back its tasks on their request.
// A fully isolated node keeps them until its lease expires.
import { describe, expect } from "vitest";
import { meshTests } from "../../../support/mesh-tests.js";
import type { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";
import { occupy } from "./busy-node.js";

// The peers are asked after 0.85 leases, and the tasks lapse after 1.25. That interval and the election timeout
// both outlast a stall of two seconds.
const meshTest = meshTests({
  nodes: 3,
  worker: { leaseMs: 6_000 },
  raft: { electionTicks: 150 },
});

const reachabilityOf = async (mesh: TestMesh, id: string): Promise<string | undefined> =>
  (await mesh.http.workers()).find((worker) => worker.id === id)?.reachability;

/** Returns a follower and the tasks that it runs. */
async function busyFollower(mesh: TestMesh) {
  const follower = await mesh.follower();
  // A follower without a lease would get none of the tasks.
  await mesh.ready(3);
  return { follower, taskIds: await occupy(mesh, follower, "hold", 20_000) };
}

/**
 * Returns the outcomes of a task's attempts, starting with its last one on `node`. An earlier one may have been
 * handed back if the node had only just regained its lease.
 */
const outcomesFrom = async (mesh: TestMesh, node: string, id: string) => {
  const { history } = await mesh.http.waitUntilFinished(id);
  const last = history.findLastIndex(({ workerId }) => workerId === node);
  return history.slice(last).map(({ outcome }) => outcome);
};

describe("a follower that is cut off only from the leader", () => {
  meshTest(
    "returns its tasks through a peer, and is reported as indirectly reachable until it reconnects",
    async (mesh) => {
      const leader = await mesh.leader();
      const { follower, taskIds } = await busyFollower(mesh);
      expect(await reachabilityOf(mesh, follower)).toBe("direct");

      mesh.faults.cut(leader, follower);

      await waitFor("the follower is reachable through a peer", async () => {
        return (await reachabilityOf(mesh, follower)) === "through-peers";
      });
      const startCount = () =>
        mesh.journal.lines().filter(({ node, event }) => node === follower && event === "started")
          .length;
      const before = startCount();
      for (const id of taskIds) {
        // The follower cannot have reported this to the leader directly.
        expect(await outcomesFrom(mesh, follower, id)).toEqual(["handed_back", "completed"]);
      }
      await mesh.submitMany(6, { type: "note" });
      expect(startCount()).toBe(before);
      expect(mesh.currentLeader()).toBe(leader);

      mesh.faults.heal();
      await waitFor("the follower is directly reachable again", async () => {
        return (await reachabilityOf(mesh, follower)) === "direct";
      });
    },
  );
});

describe("a fully isolated follower", () => {
  meshTest(
    "keeps its tasks until its lease expires, because no node can revoke it",
    async (mesh) => {
      const leader = await mesh.leader();
      const { follower, taskIds } = await busyFollower(mesh);

      mesh.faults.isolate(follower);

      await waitFor("the follower is reported as unreachable", async () => {
        return (await reachabilityOf(mesh, follower)) === "none";
      });
      for (const id of taskIds) {
        const [firstOutcome] = await outcomesFrom(mesh, follower, id);
        expect(["lost", "lapsed"]).toContain(firstOutcome);
      }
      expect(mesh.currentLeader()).toBe(leader);
    },
  );
});
