// Tests that a mesh grows under load and repairs its membership. Learners replace missing or dead voters, and a
// node with a wiped disk rejoins as a new member.
import { rmSync } from "node:fs";
import path from "node:path";
import { afterEach, describe, expect, test } from "vitest";
import type { Membership } from "../../../src/raft/index.js";
import { expectCompletedOnce, submitLoad } from "../../support/mesh-load.js";
import { type MeshOptions, startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const TIMEOUT_MS = 300_000;
const QUICK_REPLACEMENT: MeshOptions["membership"] = {
  replaceVoterAfterMs: 2_000,
  removeLearnerAfterMs: 4_000,
};

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

async function memberIds(isVoter: boolean): Promise<string[]> {
  const { members: allMembers } = await mesh.http.cluster();
  return allMembers
    .filter(({ voter }) => voter === isVoter)
    .map(({ id }) => id)
    .sort();
}

const voters = (): Promise<string[]> => memberIds(true);
const learners = (): Promise<string[]> => memberIds(false);

function waitForIds(
  label: string,
  ids: () => Promise<string[]>,
  expected: string[],
): Promise<unknown> {
  return waitFor(`${label} are ${expected.join(", ")}`, async () => {
    const found = await ids();
    if (found.join() !== expected.join()) throw new Error(`they are ${found.join(", ")}`);
    return true;
  });
}

describe("a mesh of two", { timeout: TIMEOUT_MS }, () => {
  test("adds three nodes under load, after which all run tasks and three vote", async () => {
    mesh = await startMesh({ nodes: 2, worker: { concurrency: 4 } });
    await waitForIds("voters", voters, ["n1", "n2"]);

    const load = submitLoad(mesh.http, {
      count: 1_000,
      batchItems: 50,
      queue: "grow",
      type: "note",
    });
    for (const id of ["n3", "n4", "n5"]) await mesh.startNode(id);
    const acknowledged = await load;

    await waitFor("there are three voters and two learners", async () => {
      const { members: allMembers } = await mesh.http.cluster();
      return allMembers.length === 5 && allMembers.filter(({ voter }) => voter).length === 3;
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
    mesh = await startMesh({ nodes: 4, membership: QUICK_REPLACEMENT });
    await waitForIds("learners", learners, ["n4"]);
    const stopped = (await mesh.leader()) === "n3" ? "n2" : "n3";

    mesh.kill(stopped);
    const remaining = ["n1", "n2", "n3", "n4"].filter((id) => id !== stopped);
    await waitForIds("voters", voters, remaining);
    // The lost node is removed when it loses its vote, or soon after.
    await waitForIds("learners", learners, []);

    await mesh.restart(stopped);
    await waitForIds("learners", learners, [stopped]);
    await mesh.ready(4);
    await waitForIds("voters", voters, remaining);
  });

  test("stays a voter during a brief restart", async () => {
    mesh = await startMesh({ nodes: 4, membership: { replaceVoterAfterMs: 600_000 } });
    const stopped = await mesh.leader();
    const before = await voters();

    await mesh.stopNode(stopped);
    await mesh.leader();
    await waitForIds("voters", voters, before);
    await mesh.startNode(stopped);
    await mesh.ready(4);

    await waitForIds("voters", voters, before);
  });
});

describe("a partitioned voter", { timeout: TIMEOUT_MS }, () => {
  test("is replaced, and becomes a learner after the partition heals", async () => {
    mesh = await startMesh({ nodes: 4, membership: QUICK_REPLACEMENT });
    const partitioned = (await mesh.leader()) === "n3" ? "n2" : "n3";
    const remaining = ["n1", "n2", "n3", "n4"].filter((id) => id !== partitioned);
    mesh.faults.partition([partitioned], remaining);

    await waitForIds("voters", voters, remaining);
    mesh.faults.heal();

    await waitForIds("learners", learners, [partitioned]);
    await mesh.ready(4);
    const acknowledged = await submitLoad(mesh.http, { count: 200, queue: "cut", type: "note" });
    await expectCompletedOnce(mesh.http, "cut", acknowledged);
  });
});

describe("a node that returns at another address", { timeout: TIMEOUT_MS }, () => {
  test.each([
    ["a voter", true],
    ["a learner", false],
  ])("is found while Redis is unavailable: %s", async (_, isVoter) => {
    mesh = await startMesh({ nodes: 4 });
    const leader = await mesh.leader();
    const moved = isVoter ? ((await voters()).find((id) => id !== leader) ?? "") : "n4";
    await mesh.redis.kill();
    await mesh.stopNode(moved);

    const { address } = await mesh.startNode(moved, {}, { portOf: "n6" });

    const found = await waitFor("the membership has the node's new address", async () => {
      const { members: allMembers } = await mesh.http.cluster();
      const member = allMembers.find(({ id }) => id === moved);
      return member?.address === address && member;
    });
    expect(found.voter).toBe(isVoter);
    await mesh.ready(4);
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

    await waitForIds("voters", voters, ["n1", "n2", "n3"]);
    // It must have been a non-voter for a while, which shows that it was removed.
    const withoutWipedNode = memberships.filter(({ voters: ids }) =>
      ids.every(({ id }) => id !== wiped),
    );
    expect(withoutWipedNode).not.toEqual([]);
    const { members: allMembers } = await mesh.http.cluster();
    const { matchIndex = 0 } = allMembers.find(({ id }) => id === wiped) ?? {};
    expect(matchIndex).toBeGreaterThan(0);
    await mesh.ready(3);
    await expectCompletedOnce(mesh.http, "wipe", acknowledged);
  });

  test("waits if the mesh cannot remove it without its vote", async () => {
    mesh = await startMesh({ nodes: 2 });
    await mesh.stopNode("n2");
    rmSync(path.join(mesh.config.nodes.dataDir, "nodes", "n2"), { recursive: true });

    const controller = new AbortController();
    const start = mesh.startNode("n2", {}, { signal: controller.signal });
    start.catch(() => undefined);
    const rejected = await mesh.http.call("POST", "/tasks", { type: "process" });
    controller.abort(new Error("nobody let it in"));

    expect(rejected.status).toBe(503);
    await expect(start).rejects.toThrow("nobody let it in");
  });
});
