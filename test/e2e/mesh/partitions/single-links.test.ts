// Tests one-way, flapping and slow links in a three-node mesh.
import { ulid } from "ulid";
import { describe, expect } from "vitest";
import { meshTests } from "../../../support/mesh-tests.js";
import { occupy } from "./busy-node.js";

describe("a link", () => {
  // Short enough to expire while the link is down.
  const meshTest = meshTests({ nodes: 3, worker: { leaseMs: 600 } });

  meshTest(
    "that is cut one way from the leader to both followers deposes the leader",
    async (mesh) => {
      const oldLeader = await mesh.leader();
      const followers = await mesh.followers();
      const load = mesh.load();

      for (const follower of followers) mesh.faults.cutOneWay(oldLeader, follower);

      await mesh.leaderAmong(followers);
      await mesh.waitForAcknowledgements(10);
      expect(mesh.claimsToLead(oldLeader)).toBe(false);
      await load.stop();
    },
  );

  meshTest("that flaps between the leader and a follower loses nothing", async (mesh) => {
    const leader = await mesh.leader();
    const follower = await mesh.follower();
    const load = mesh.load({ type: "hold", data: { ms: 20 } });

    for (const downMs of [50, 150, 300, 600, 100, 400]) {
      mesh.faults.impair(leader, follower, { cut: true, forMs: downMs });
      await mesh.waitForLinksToHeal();
      await mesh.waitForAcknowledgements(3);
    }

    await load.stop();
  });

  meshTest("that delays, drops and duplicates messages loses nothing", async (mesh) => {
    const load = mesh.load({ type: "hold", data: { ms: 20 } });

    for (const [a, b] of [
      ["n1", "n2"],
      ["n2", "n3"],
      ["n1", "n3"],
    ] as const) {
      mesh.faults.impair(a, b, { delayMs: 5, jitterMs: 20, lossRate: 0.05, duplicateRate: 0.1 });
    }

    await mesh.waitForAcknowledgements(40);
    await load.stop();
  });
});

describe("a deposed leader that still reaches Redis and clients", () => {
  // The exact history requires that a stall does not cost the next owner its lease.
  const meshTest = meshTests({ nodes: 3, worker: { leaseMs: 4_000 } });

  meshTest("acknowledges and writes nothing, and its tasks complete once", async (mesh) => {
    const oldLeader = await mesh.leader();
    const followers = await mesh.followers();
    const taskIds = await occupy(mesh, oldLeader, "stubborn", 5_000);

    mesh.faults.partition([oldLeader], followers);
    const lateId = ulid();
    const lateOutcome = mesh.submitAt(oldLeader, { type: "note", id: lateId }, 4_000).then(
      () => "acknowledged",
      () => "refused",
    );
    await mesh.leaderAmong(followers);
    await mesh.submitMany(10, { type: "note" });

    for (const id of taskIds) {
      const task = await mesh.http.waitUntilFinished(id);
      expect(task.status).toBe("completed");
      expect(followers).toContain(task.workerId);
      // On a busy machine, any node may return the task before it starts it.
      expect(task.history.filter(({ outcome }) => outcome !== "handed_back")).toMatchObject([
        { outcome: "lost", workerId: oldLeader },
        { outcome: "completed" },
      ]);
    }
    expect(await lateOutcome).toBe("refused");
    mesh.faults.heal();
    await mesh.waitForCommonLeader();
    expect((await mesh.http.call("GET", `/tasks/${lateId}`)).status).toBe(404);
  });
});
