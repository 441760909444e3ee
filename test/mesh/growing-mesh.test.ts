// Tests that a mesh grows under load and repairs its membership. Learners replace missing or dead voters, and a
// node with a wiped disk rejoins as a new member.
import { rmSync } from "node:fs";
import path from "node:path";
import { afterEach, describe, expect, test } from "vitest";
import type { Membership } from "../../src/raft/index.js";
import { expectCompletedOnce, submitLoad } from "../support/mesh-load.js";
import { type MeshOptions, startMesh, type TestMesh } from "../support/start-mesh.js";
import { waitFor } from "../support/wait-for.js";

const TIMEOUT_MS = 120_000;
const QUICK: MeshOptions["membership"] = {
  replaceVoterAfterMs: 2_000,
  removeLearnerAfterMs: 4_000,
};

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

async function members(votes: boolean): Promise<string[]> {
  const { members: all } = await mesh.http.cluster();
  return all
    .filter(({ voter }) => voter === votes)
    .map(({ id }) => id)
    .sort();
}

const voters = (): Promise<string[]> => members(true);
const learners = (): Promise<string[]> => members(false);

function becomes(what: string, ids: () => Promise<string[]>, expected: string[]): Promise<unknown> {
  return waitFor(`${what} are ${expected.join(", ")}`, async () => {
    const found = await ids();
    if (found.join() !== expected.join()) throw new Error(`they are ${found.join(", ")}`);
    return true;
  });
}

describe("a mesh of two", { timeout: TIMEOUT_MS }, () => {
  test("adds three nodes under load, after which all run tasks and three vote", async () => {
    mesh = await startMesh({ nodes: 2, worker: { concurrency: 4 } });
    await becomes("voters", voters, ["n1", "n2"]);

    const load = submitLoad(mesh.http, { count: 3_000, queue: "grow", type: "note" });
    for (const id of ["n3", "n4", "n5"]) await mesh.startNode(id);
    const acknowledged = await load;

    await waitFor("there are three voters and two learners", async () => {
      const { members: all } = await mesh.http.cluster();
      return all.length === 5 && all.filter(({ voter }) => voter).length === 3;
    });
    const items = Array.from({ length: 200 }, () => ({ type: "sleep", data: { ms: 50 } }));
    await mesh.http.expectOk("POST", "/tasks/batch", items);
    await waitFor("each of the five workers has completed a task", async () => {
      const workers = await mesh.http.workers();
      return workers.length === 5 && workers.every(({ completed }) => completed > 0);
    });
    await expectCompletedOnce(mesh.http, "grow", acknowledged);
  });
});

describe("a voter that is down", { timeout: TIMEOUT_MS }, () => {
  test("is replaced by a learner, and returns as a learner", async () => {
    mesh = await startMesh({ nodes: 4, membership: QUICK });
    await becomes("learners", learners, ["n4"]);
    const gone = (await mesh.leader()) === "n3" ? "n2" : "n3";

    mesh.kill(gone);
    const left = ["n1", "n2", "n3", "n4"].filter((id) => id !== gone);
    await becomes("voters", voters, left);
    // The lost node is removed when it loses its vote, or soon after.
    await becomes("learners", learners, []);

    await mesh.restart(gone);
    await becomes("learners", learners, [gone]);
    await mesh.whole(4);
    await becomes("voters", voters, left);
  });

  test("stays a voter during a brief restart", async () => {
    mesh = await startMesh({ nodes: 4, membership: { replaceVoterAfterMs: 600_000 } });
    const gone = await mesh.leader();
    const before = await voters();

    await mesh.stopNode(gone);
    await mesh.leader();
    await becomes("voters", voters, before);
    await mesh.startNode(gone);
    await mesh.whole(4);

    await becomes("voters", voters, before);
  });
});

describe("a partitioned voter", { timeout: TIMEOUT_MS }, () => {
  test("is replaced, and becomes a learner after the partition heals", async () => {
    mesh = await startMesh({ nodes: 4, membership: QUICK });
    const cut = (await mesh.leader()) === "n3" ? "n2" : "n3";
    const left = ["n1", "n2", "n3", "n4"].filter((id) => id !== cut);
    mesh.faults.partition([cut], left);

    await becomes("voters", voters, left);
    mesh.faults.heal();

    await becomes("learners", learners, [cut]);
    await mesh.whole(4);
    const acknowledged = await submitLoad(mesh.http, { count: 200, queue: "cut", type: "note" });
    await expectCompletedOnce(mesh.http, "cut", acknowledged);
  });
});

describe("a node that returns at another address", { timeout: TIMEOUT_MS }, () => {
  test.each([
    ["a voter", true],
    ["a learner", false],
  ])("is found while Redis is unavailable: %s", async (_, votes) => {
    mesh = await startMesh({ nodes: 4 });
    const leader = await mesh.leader();
    const moved = votes ? ((await voters()).find((id) => id !== leader) ?? "") : "n4";
    await mesh.redis.kill();
    await mesh.stopNode(moved);

    const { address } = await mesh.startNode(moved, {}, { portOf: "n6" });

    const found = await waitFor("the membership has the node's new address", async () => {
      const { members: all } = await mesh.http.cluster();
      const one = all.find(({ id }) => id === moved);
      return one?.address === address && one;
    });
    expect(found.voter).toBe(votes);
    await mesh.whole(4);
    await mesh.redis.restart();
    const acknowledged = await submitLoad(mesh.http, { count: 200, queue: "moved", type: "note" });
    await expectCompletedOnce(mesh.http, "moved", acknowledged);
  });
});

describe("a node whose data directory was wiped", { timeout: TIMEOUT_MS }, () => {
  test("is removed, rejoins as a learner and votes once it has caught up", async () => {
    mesh = await startMesh({ nodes: 3, membership: { replaceVoterAfterMs: 600_000 } });
    const acknowledged = await submitLoad(mesh.http, {
      count: 500,
      queue: "wipe",
      type: "note",
    });
    const wiped = await mesh.follower();
    await mesh.stopNode(wiped);
    rmSync(path.join(mesh.config.nodes.dataDir, "nodes", wiped), { recursive: true });

    const memberships: Membership[] = [];
    for (const { raft } of mesh.nodes.values()) raft.onMembership((one) => memberships.push(one));

    await mesh.startNode(wiped);

    await becomes("voters", voters, ["n1", "n2", "n3"]);
    // It must have been a non-voter for a while, which shows that it was removed.
    const withoutIt = memberships.filter(({ voters: ids }) => ids.every(({ id }) => id !== wiped));
    expect(withoutIt).not.toEqual([]);
    const { members: all } = await mesh.http.cluster();
    const { matchIndex = 0 } = all.find(({ id }) => id === wiped) ?? {};
    expect(matchIndex).toBeGreaterThan(0);
    await mesh.whole(3);
    await expectCompletedOnce(mesh.http, "wipe", acknowledged);
  });

  test("waits if the mesh cannot remove it without its vote", async () => {
    mesh = await startMesh({ nodes: 2 });
    await mesh.stopNode("n2");
    rmSync(path.join(mesh.config.nodes.dataDir, "nodes", "n2"), { recursive: true });

    const giveUp = new AbortController();
    const start = mesh.startNode("n2", {}, { signal: giveUp.signal });
    start.catch(() => undefined);
    const refused = await mesh.http.call("POST", "/tasks", { type: "process" });
    giveUp.abort(new Error("nobody let it in"));

    expect(refused.status).toBe(503);
    await expect(start).rejects.toThrow("nobody let it in");
  });
});
