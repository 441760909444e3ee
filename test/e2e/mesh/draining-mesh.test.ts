// Tests that a drained node finishes or hands back its tasks, transfers leadership and stops voting without
// losing anything, and rejoins after a restart.
import { afterEach, describe, expect, test } from "vitest";
import { expectCompletedOnce, submitLoad } from "../../support/mesh-load.js";
import type { ProblemView, WorkerView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const TIMEOUT_MS = 120_000;

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

const drain = (id: string): Promise<WorkerView> =>
  mesh.http.expectOk("POST", `/workers/${id}/drain`);

async function stateOf(id: string): Promise<string | undefined> {
  return (await mesh.http.workers()).find((worker) => worker.id === id)?.state;
}

const waitForDrained = (id: string): Promise<unknown> =>
  waitFor(`${id} is drained`, async () => {
    const state = await stateOf(id);
    if (state !== "drained") throw new Error(`the worker's state is ${String(state)}`);
    return true;
  });

async function voters(): Promise<string[]> {
  const { members } = await mesh.http.cluster();
  return members.flatMap(({ id, voter }) => (voter ? [id] : [])).sort();
}

describe("draining", { timeout: TIMEOUT_MS }, () => {
  test("the leader under load transfers leadership and loses nothing", async () => {
    mesh = await startMesh({ nodes: 4, worker: { concurrency: 4 } });
    const leader = await mesh.leader();
    let isDraining = false;
    const load = submitLoad(mesh.http, {
      count: 900,
      queue: "drain",
      type: "note",
      batchItems: 30,
      onProgress: (acknowledged) => {
        if (isDraining || acknowledged < 180) return;
        isDraining = true;
        void drain(leader);
      },
    });

    const acknowledged = await load;
    await waitForDrained(leader);

    expect(await mesh.leader()).not.toBe(leader);
    const others = ["n1", "n2", "n3", "n4"].filter((id) => id !== leader);
    await waitFor(
      "the other three nodes are the voters",
      async () => (await voters()).join() === others.join(),
    );
    await expectCompletedOnce(mesh.http, "drain", acknowledged);
  });

  test("lets running tasks finish within the grace period and assigns no new ones", async () => {
    mesh = await startMesh({ nodes: 3, worker: { concurrency: 2 } });
    const node = await mesh.follower();
    const items = Array.from({ length: 6 }, () => ({ type: "sleep", data: { ms: 3_000 } }));
    await mesh.http.expectOk("POST", "/tasks/batch", items);
    await waitFor("the node is running two tasks", async () => {
      const worker = (await mesh.http.workers()).find(({ id }) => id === node);
      return worker?.running === 2;
    });

    expect(await drain(node)).toMatchObject({ id: node, state: "draining", running: 2 });
    await waitForDrained(node);

    const laterTask = await mesh.http.submit({ type: "process" });
    expect((await mesh.http.waitUntilFinished(laterTask.id)).workerId).not.toBe(node);
    const completed = await mesh.http.tasksOf("default", "completed");
    const completedByNode = completed.filter(({ workerId }) => workerId === node);
    expect(completedByNode).toHaveLength(2);
    expect(completedByNode.map(({ attempts }) => attempts)).toEqual([1, 1]);
  });

  test("hands back tasks that outlast the grace period to other nodes", async () => {
    mesh = await startMesh({ nodes: 3, worker: { concurrency: 2, drainGraceMs: 200 } });
    const node = await mesh.follower();
    const items = Array.from({ length: 6 }, () => ({ type: "sleep", data: { ms: 4_000 } }));
    await mesh.http.expectOk("POST", "/tasks/batch", items);
    await waitFor("the node is running two tasks", async () => {
      const worker = (await mesh.http.workers()).find(({ id }) => id === node);
      return worker?.running === 2;
    });

    await drain(node);
    await waitForDrained(node);

    const completedTasks = await waitFor("all six tasks have completed", async () => {
      const tasks = await mesh.http.tasksOf("default", "completed");
      return tasks.length === 6 && tasks;
    });
    expect(completedTasks.some(({ workerId }) => workerId === node)).toBe(false);
    const handedBack = completedTasks.flatMap(({ history }) =>
      history.filter(({ workerId, outcome }) => workerId === node && outcome === "handed_back"),
    );
    expect(handedBack).toHaveLength(2);
  });

  test("survives a leader change, and the node leaves when stopped and rejoins when restarted", async () => {
    mesh = await startMesh({ nodes: 4 });
    const leader = await mesh.leader();
    const node = await mesh.follower();
    await drain(node);

    await mesh.stopNode(leader);
    await mesh.leader();
    await waitForDrained(node);
    await mesh.startNode(leader);
    await waitFor("there are three voters", async () => (await voters()).length === 3);

    await mesh.stopNode(node);
    await waitFor(
      "the node is no longer a member",
      async () => (await stateOf(node)) === undefined,
    );
    await expect.poll(() => mesh.http.cluster()).toMatchObject({ removed: [node] });

    await mesh.startNode(node);
    await waitFor("the node is active again", async () => (await stateOf(node)) === "active");
    await expect.poll(() => mesh.http.cluster()).toMatchObject({ removed: [] });
  });

  test("of the last active worker is rejected", async () => {
    mesh = await startMesh({ nodes: 2 });
    const first = await mesh.follower();
    const second = await mesh.leader();
    await drain(first);

    const response = await mesh.http.call<ProblemView>("POST", `/workers/${second}/drain`);

    expect(response).toMatchObject({ status: 409, body: { code: "last_worker" } });
    await waitForDrained(first);
    expect(await voters()).toEqual([second]);
    const { id } = await mesh.http.submit({ type: "process" });
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
      status: "completed",
      workerId: second,
    });
  });
});
