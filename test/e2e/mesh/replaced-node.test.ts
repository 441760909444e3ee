// Tests a node that rejoins under its old id without its log. If the old disk reappears later, the mesh must
// ignore it.
import { mkdir, rename } from "node:fs/promises";
import path from "node:path";
import { afterEach, expect, test } from "vitest";
import { ClientPool } from "../../../src/rpc/transport/client-pool.js";
import { problemOf } from "../../../src/rpc/transport/status.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

/**
 * Moves the node's disk aside, rejoins it and waits until it is a voter. Returns the folder that holds the old
 * disk.
 */
async function replaceDisk(id: string): Promise<string> {
  const { dataDir } = mesh.config.nodes;
  const oldDataDir = path.join(dataDir, "turned-up");
  await mesh.stopNode(id);
  await mkdir(path.join(oldDataDir, "nodes"), { recursive: true });
  await rename(path.join(dataDir, "nodes", id), path.join(oldDataDir, "nodes", id));
  await mesh.startNode(id);
  await waitFor(`${id} is a voter again`, async () => {
    const { members } = await mesh.http.cluster();
    return members.filter(({ voter }) => voter).length === 3;
  });
  return oldDataDir;
}

/** Returns the leader's response to a call from the node's first incarnation. */
async function responseToOldIncarnation(id: string, leader: string): Promise<unknown> {
  const node = { nodeId: id, incarnation: 0 };
  const pool = new ClientPool({ caller: { mesh: "test", meshId: () => undefined, node } });
  const { cluster } = pool.clientsFor(mesh.addressOf(leader));
  const response = new Promise((resolve) => {
    cluster.getCluster({ withoutCounts: true }, (error) => resolve(problemOf(error)));
  });
  return response.finally(() => pool.close());
}

test("a replaced node's old disk does not count toward a quorum, and its calls are rejected with the reason", async () => {
  mesh = await startMesh();
  const [replaced = ""] = await mesh.followers();
  const dataDir = await replaceDisk(replaced);
  const startOldIncarnation = (portOf: string) => {
    const nodes = { ...mesh.config.nodes, dataDir };
    return mesh.startNode(replaced, { nodes }, { portOf });
  };

  const duplicateStart = startOldIncarnation("n4");
  await expect(duplicateStart).rejects.toThrow(
    `another process is running as ${replaced} at ${mesh.addressOf(replaced)}`,
  );

  // While the replacement is down, nothing stops the old incarnation from starting.
  await mesh.stopNode(replaced);
  await startOldIncarnation(replaced);
  const leader = await mesh.leader();
  expect(await responseToOldIncarnation(replaced, leader)).toMatchObject({
    code: "wrong_node",
    message: expect.stringContaining(
      `another ${replaced} has replaced the caller in the mesh`,
    ) as string,
  });
  expect((await mesh.http.call("POST", "/tasks", { type: "note" })).status).toBe(201);
  // If the old incarnation's vote counted, the remaining node would be elected.
  mesh.kill(leader);
  expect((await mesh.http.call("POST", "/tasks", { type: "note" })).status).toBe(503);
});
