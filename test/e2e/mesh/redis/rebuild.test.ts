// Tests what the nodes report while Redis is empty or partly rebuilt.
import { afterEach, expect, test } from "vitest";
import type { GetClusterResponse } from "../../../../src/gen/mesh/v1/cluster_service.js";
import { submitLoad } from "../../../support/mesh-load.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const NODES = ["n1", "n2", "n3"];
const TASKS = 200;

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

function viewOf(id: string): Promise<GetClusterResponse> {
  return new Promise((resolve, reject) => {
    mesh.at(id).cluster.getCluster({ withoutCounts: false }, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}

test("nodes that start with an empty Redis report no counts or lists until it is rebuilt", async () => {
  mesh = await startMesh();
  await mesh.http.expectOk("POST", "/queues/stored/pause");
  await submitLoad(mesh.http, {
    count: TASKS,
    queue: "stored",
    type: "note",
    data: "x".repeat(4_096),
  });
  await Promise.all(NODES.map((id) => mesh.stopNode(id)));
  await mesh.wipeRedis();

  // Without a quorum, nothing rebuilds Redis.
  await mesh.restart("n1");
  await waitFor("n1 reaches Redis", async () => (await viewOf("n1")).redis?.connected);
  expect((await viewOf("n1")).counts).toBeUndefined();
  await waitFor("n1 has replayed its log", async () => (await viewOf("n1")).appliedIndex > 0);
  expect((await mesh.http.call("GET", "/tasks?queue=stored")).status).toBe(503);

  await Promise.all([mesh.restart("n2"), mesh.restart("n3")]);
  const pendingCounts = new Set<number>();
  await waitFor("every node reports counts", async () => {
    const views = await Promise.all(NODES.map(viewOf));
    for (const { counts } of views) if (counts !== undefined) pendingCounts.add(counts.pending);
    return views.every(({ counts }) => counts !== undefined);
  });
  expect([...pendingCounts]).toEqual([TASKS]);
});
