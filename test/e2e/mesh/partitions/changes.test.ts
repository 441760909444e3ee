// Tests partitions during a membership change and during a snapshot transfer, and a rolling restart.
import { describe, expect } from "vitest";
import { COMPACTING } from "../../../support/compacting.js";
import { meshTests } from "../../../support/mesh-tests.js";
import type { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const WAIT_LIMIT_MS = 60_000;

/** Whether the leader is in a joint configuration, with a membership change in progress. */
function isInJointConfiguration(mesh: TestMesh, leader: string): boolean {
  const membership = mesh.nodes.get(leader)?.raft.status().membership;
  return (membership?.outgoing.length ?? 0) > 0;
}

describe("every node", () => {
  const meshTest = meshTests({ nodes: 3 });

  meshTest("is restarted in turn under load without rejecting a call", async (mesh) => {
    const load = mesh.load({ type: "hold", data: { ms: 30 } });
    await mesh.waitForAcknowledgements(20);

    for (const id of ["n1", "n2", "n3"]) {
      await mesh.stopNode(id);
      await mesh.waitForAcknowledgements(20);
      await mesh.startNode(id);
      await mesh.ready(3);
    }

    await mesh.waitForAcknowledgements(20);
    await load.stop();
    expect(mesh.history.submissions.filter(({ kind }) => kind !== "acknowledged")).toEqual([]);
  });
});

describe("the leader is partitioned during a membership change", () => {
  const meshTest = meshTests({ nodes: 5, membership: { voters: 3 } });

  meshTest("and the remaining nodes complete the change", async (mesh) => {
    const leader = await mesh.leader();
    const { members } = await mesh.http.cluster();
    const voters = members.filter(({ voter }) => voter).map(({ id }) => id);
    const leaving = voters.find((id) => id !== leader) ?? "";
    const rest = [...mesh.nodes.keys()].filter((id) => id !== leader);
    const load = mesh.load();
    const raft = mesh.nodes.get(leader)?.raft;
    const partitioned = new Promise<void>((resolve) => {
      const unlisten = raft?.onMembership(() => {
        if (!isInJointConfiguration(mesh, leader)) return;
        unlisten?.();
        mesh.faults.partition([leader], rest);
        resolve();
      });
    });

    await mesh.http.call("POST", `/workers/${leaving}/drain`);
    await partitioned;
    await mesh.leaderAmong(rest);
    await mesh.waitForAcknowledgements(10);
    mesh.faults.heal();

    await waitFor("there are three voters, without the drained node", async () => {
      const currentVoters = (await mesh.http.cluster()).members.filter(({ voter }) => voter);
      return currentVoters.length === 3 && currentVoters.every(({ id }) => id !== leaving);
    });
    await load.stop();
    // A restart makes the drained node an ordinary member again.
    await mesh.stopNode(leaving);
    await mesh.startNode(leaving);
  });
});

describe("the leader is partitioned while it sends a snapshot", () => {
  const meshTest = meshTests({ nodes: 3, raft: COMPACTING });

  meshTest("and the next leader brings the follower up to date", async (mesh) => {
    const leader = await mesh.leader();
    const [lagging = "", other = ""] = await mesh.followers();
    await mesh.stopNode(lagging);
    const load = mesh.load({ type: "note", data: { text: "x".repeat(2_000) } });
    await waitFor(
      "both running nodes have compacted the entries that the follower lacks",
      () => {
        const snapshotIndexes = [leader, other].map(
          (id) => mesh.nodes.get(id)?.raft.snapshotIndex ?? 0,
        );
        return snapshotIndexes.every((index) => index > 200);
      },
      WAIT_LIMIT_MS,
    );
    // Limit the bandwidth, so that the snapshot stays in flight for a while.
    mesh.faults.impair(leader, lagging, { bytesPerSecond: 20_000 });

    await mesh.startNode(lagging);
    await waitFor("a snapshot transfer is in progress", () => {
      const peers = mesh.nodes.get(leader)?.raft.status().peers ?? [];
      return peers.some(({ id, snapshotOffset }) => id === lagging && snapshotOffset !== undefined);
    });
    mesh.faults.partition([leader], [lagging, other]);

    await mesh.leaderAmong([lagging, other]);
    await mesh.waitForAcknowledgements(10);
    await load.stop();
  });
});
