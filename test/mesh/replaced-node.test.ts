// A node comes back under its name without its log, and later the disk that it had turns up again: what that one
// says counts for nothing.
import { mkdir, rename } from "node:fs/promises";
import path from "node:path";
import { afterEach, expect, test, vi } from "vitest";
import { ClientPool } from "../../src/rpc/transport/client-pool.js";
import { problemOf } from "../../src/rpc/transport/status.js";
import { startMesh, type TestMesh } from "../support/start-mesh.js";
import { waitFor } from "../support/wait-for.js";

vi.setConfig({ testTimeout: 120_000 });

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

/** The node has lost its disk, has joined anew and votes; resolves with the folder that the old disk is in. */
async function replace(id: string): Promise<string> {
  const { dataDir } = mesh.config.nodes;
  const aside = path.join(dataDir, "turned-up");
  await mesh.stopNode(id);
  await mkdir(path.join(aside, "nodes"), { recursive: true });
  await rename(path.join(dataDir, "nodes", id), path.join(aside, "nodes", id));
  await mesh.startNode(id);
  await waitFor(`${id} votes again`, async () => {
    const { members } = await mesh.http.cluster();
    return members.filter(({ voter }) => voter).length === 3;
  });
  return aside;
}

/** What the leader says to a call of the node that it was at first. */
async function responseToOld(id: string, leader: string): Promise<unknown> {
  const node = { nodeId: id, incarnation: 0 };
  const pool = new ClientPool({ caller: { mesh: "test", meshId: () => undefined, node } });
  const { cluster } = pool.at(mesh.addressOf(leader));
  const answer = new Promise((resolve) => {
    cluster.getCluster({ withoutCounts: true }, (error) => resolve(problemOf(error)));
  });
  return answer.finally(() => pool.close());
}

test("the disk of a node that was replaced makes no majority, and is told why", async () => {
  mesh = await startMesh();
  const [replaced = ""] = await mesh.followers();
  const dataDir = await replace(replaced);
  const startOld = (portOf: string) => {
    const nodes = { ...mesh.config.nodes, dataDir };
    return mesh.startNode(replaced, { nodes }, { portOf });
  };

  const early = startOld("n4");
  await expect(early).rejects.toThrow(
    `another process is running as ${replaced} at ${mesh.addressOf(replaced)}`,
  );

  // While the new one is away nobody keeps the old one from its place.
  await mesh.stopNode(replaced);
  await startOld(replaced);
  const leader = await mesh.leader();
  expect(await responseToOld(replaced, leader)).toMatchObject({
    code: "wrong_node",
    message: expect.stringContaining(
      `another ${replaced} has replaced the caller in the mesh`,
    ) as string,
  });
  expect((await mesh.http.call("POST", "/tasks", { type: "note" })).status).toBe(201);
  // With its vote the one that is left would lead.
  mesh.kill(leader);
  expect((await mesh.http.call("POST", "/tasks", { type: "note" })).status).toBe(503);
});
