// Tests link failures that must not depose the leader. The election timeout is long, because a busy machine
// could otherwise cause an election.
import { describe, expect } from "vitest";
import { meshTests } from "../../../support/mesh-tests.js";
import { waitFor } from "../../../support/wait-for.js";
import { occupy } from "./busy-node.js";

const LONG_ELECTION_TIMEOUT = { electionTicks: 150 };

const meshTest = meshTests({ nodes: 3, raft: LONG_ELECTION_TIMEOUT });

describe("a link that is cut one way", () => {
  meshTest("from a follower to the leader only reassigns the follower's tasks", async (mesh) => {
    const leader = await mesh.leader();
    const follower = await mesh.follower();
    const term = mesh.termOf(leader);
    const taskIds = await occupy(mesh, follower, "hold", 20_000);
    const load = mesh.load({ type: "hold", data: { ms: 50 } });

    mesh.faults.cutOneWay(follower, leader);
    await mesh.waitUntilLost(follower);
    await mesh.waitForAcknowledgements(20);

    for (const id of taskIds)
      expect((await mesh.http.waitUntilFinished(id)).workerId).not.toBe(follower);
    expect([mesh.currentLeader(), mesh.termOf(leader)]).toEqual([leader, term]);
    await load.stop();
  });
});

describe("a leader that is cut off only from Redis", () => {
  meshTest("remains leader, and updates Redis once it is reachable", async (mesh) => {
    const leader = await mesh.leader();
    const term = mesh.termOf(leader);

    mesh.isolateFromRedis(leader);
    const tasks = await mesh.submitMany(20, { type: "note" });
    await waitFor("all tasks have started without Redis", () => {
      const starts = mesh.journal.starts();
      return tasks.every(({ id }) => starts.has(id));
    });
    expect([mesh.currentLeader(), mesh.termOf(leader)]).toEqual([leader, term]);

    mesh.faults.heal();
    for (const { id } of tasks)
      expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
  });
});

describe("a follower that can reach only Redis", () => {
  meshTest("gets no more tasks, and causes no election when it returns", async (mesh) => {
    const leader = await mesh.leader();
    const follower = await mesh.follower();
    const term = mesh.termOf(leader);
    const starts = (): number =>
      mesh.journal.lines().filter(({ node, event }) => node === follower && event === "started")
        .length;
    const load = mesh.load({ type: "hold", data: { ms: 50 } });
    const before = starts();
    await waitFor("the follower has started a task", () => starts() > before);

    mesh.faults.isolate(follower, "redis");
    await mesh.waitUntilLost(follower);
    const startsWhenLost = starts();
    await mesh.waitForAcknowledgements(20);
    expect(starts()).toBe(startsWhenLost);

    mesh.faults.heal();
    await mesh.ready(3);
    await waitFor("the follower has started another task", () => starts() > startsWhenLost);
    expect([mesh.currentLeader(), mesh.termOf(leader)]).toEqual([leader, term]);
    await load.stop();
  });
});

describe("two groups that are connected through only one node", () => {
  const fiveNodeTest = meshTests({
    nodes: 5,
    membership: { voters: 5 },
    raft: LONG_ELECTION_TIMEOUT,
  });
  fiveNodeTest(
    "keep their leader, because a node that cannot reach it cannot depose it",
    async (mesh) => {
      const leader = await mesh.leader();
      const term = mesh.termOf(leader);
      const [companion = "", bridge = "", ...farSide] = await mesh.followers();
      const load = mesh.load();

      mesh.faults.partition([leader, companion], farSide);
      await waitFor("the nodes beyond the bridge have lost the leader", () =>
        farSide.every((id) => mesh.nodes.get(id)?.raft.softState.leader === undefined),
      );
      await mesh.waitForAcknowledgements(20);

      expect([mesh.currentLeader(), mesh.termOf(leader)]).toEqual([leader, term]);
      expect(mesh.nodes.get(bridge)?.raft.softState.leader).toBe(leader);
      await load.stop();
    },
  );
});
