// Tests link failures that must not depose the leader. The election timeout is long, because a busy machine
// could otherwise cause an election.
import { describe, expect } from "vitest";
import { meshStories } from "../../support/mesh-stories.js";
import { waitFor } from "../../support/wait-for.js";

const PATIENT = { electionTicks: 150 };

const story = meshStories({ nodes: 3, raft: PATIENT });

describe("a link that is cut one way", () => {
  story("from a follower to the leader only reassigns the follower's tasks", async (mesh) => {
    const leader = await mesh.leader();
    const follower = await mesh.follower();
    const term = mesh.termOf(leader);
    const load = mesh.load({ type: "hold", data: { ms: 50 } });

    mesh.faults.cutOneWay(follower, leader);
    await mesh.countsAsLost(follower);
    await mesh.workGoesOn(20);

    expect([mesh.leaderNow(), mesh.termOf(leader)]).toEqual([leader, term]);
    await load.stop();
  });
});

describe("a leader that is cut off only from Redis", () => {
  story("remains leader, and updates Redis once it is reachable", async (mesh) => {
    const leader = await mesh.leader();
    const term = mesh.termOf(leader);

    mesh.isolateFromRedis(leader);
    const tasks = await mesh.submitMany(20, { type: "note" });
    await waitFor("all tasks have started without Redis", () => {
      const starts = mesh.journal.starts();
      return tasks.every(({ id }) => starts.has(id));
    });
    expect([mesh.leaderNow(), mesh.termOf(leader)]).toEqual([leader, term]);

    mesh.faults.heal();
    for (const { id } of tasks) expect((await mesh.http.ended(id)).status).toBe("completed");
  });
});

describe("a follower that can reach only Redis", () => {
  story("gets no more tasks, and causes no election when it returns", async (mesh) => {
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
    await mesh.countsAsLost(follower);
    const atLoss = starts();
    await mesh.workGoesOn(20);
    expect(starts()).toBe(atLoss);

    mesh.faults.heal();
    await mesh.whole(3);
    await waitFor("the follower has started another task", () => starts() > atLoss);
    expect([mesh.leaderNow(), mesh.termOf(leader)]).toEqual([leader, term]);
    await load.stop();
  });
});

describe("two groups that are connected through only one node", () => {
  const ofFive = meshStories({ nodes: 5, membership: { voters: 5 }, raft: PATIENT });
  ofFive(
    "keep their leader, because a node that cannot reach it cannot depose it",
    async (mesh) => {
      const leader = await mesh.leader();
      const term = mesh.termOf(leader);
      const [companion = "", bridge = "", ...beyond] = await mesh.followers();
      const load = mesh.load();

      mesh.faults.partition([leader, companion], beyond);
      await waitFor("the nodes beyond the bridge have lost the leader", () =>
        beyond.every((id) => mesh.nodes.get(id)?.raft.softState.leader === undefined),
      );
      await mesh.workGoesOn(20);

      expect([mesh.leaderNow(), mesh.termOf(leader)]).toEqual([leader, term]);
      expect(mesh.nodes.get(bridge)?.raft.softState.leader).toBe(leader);
      await load.stop();
    },
  );
});
