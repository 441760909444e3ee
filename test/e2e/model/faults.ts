// Commands that break the mesh and recover it. No field of any task that is not running may change.
import { rm } from "node:fs/promises";
import path from "node:path";
import fc from "fast-check";
import { expect } from "vitest";
import { backUp } from "../../../src/node/recovery/backup.js";
import { recoverFromRedis } from "../../../src/node/recovery/recovery.js";
import type { ClusterView } from "../../support/mesh-http.js";
import { killAllNodes, recoverFolder, redisTargetOf, restoreFile } from "../../support/recovery.js";
import type { TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";
import { command } from "./command.js";
import { inspectSettings } from "./reads.js";
import type { View, World } from "./world.js";

export const NODES = ["n1", "n2", "n3"];

const nodesFolder = (mesh: TestMesh): string => path.join(mesh.config.nodes.dataDir, "nodes");

/** Reads every task with its steps, keyed by ID. */
async function readAllTasks(world: World): Promise<Map<string, View>> {
  const ids = (await world.settle()).map(({ id }) => id);
  const read = async (id: string): Promise<[string, View]> => {
    const steps = await world.readAllPages("listTaskSteps", "steps", { path: [id] });
    return [id, { ...(await world.expectOk("getTask", { path: [id] })), steps }];
  };
  return new Map(await Promise.all(ids.map(read)));
}

async function expectUnchanged(
  world: World,
  before: Map<string, View>,
  isInterrupted: boolean,
): Promise<void> {
  const after = await readAllTasks(world);
  // A slot that an interruption frees can go to another task, which may then finish.
  const isStable =
    !isInterrupted || [...before.values()].every(({ status }) => status !== "running");
  for (const [id, view] of before) {
    const mayChange = !isStable && (view.finishedAt === null || view["children"] !== undefined);
    if (!mayChange) expect(after.get(id)).toEqual(view);
  }
  await inspectSettings(world);
}

function interrupt({ model }: World): void {
  for (const task of model.tasks(({ phase }) => phase === "running")) model.release(task);
}

/** @param interrupts whether running tasks must restart; if false, none may */
function fault(
  name: string,
  weight: number,
  interrupts: boolean,
  inject: (world: World) => Promise<unknown>,
) {
  return command(
    name,
    weight,
    { afterSnapshot: fc.boolean() },
    async (world, { afterSnapshot }) => {
      const before = await readAllTasks(world);
      if (afterSnapshot) await takeSnapshots(world);
      await inject(world);
      if (interrupts) interrupt(world);
      await expectUnchanged(world, before, interrupts);
    },
  );
}

async function takeSnapshots(world: World): Promise<void> {
  const { mesh } = world;
  // Only whole segments of the log are dropped, so fill the current one.
  for (const letter of "abc") {
    const task = { type: "scripted", data: letter.repeat(40_000) };
    await world.expectOk("putSchedule", { path: ["padding"], body: { cron: "0 0 29 2 *", task } });
  }
  const { redisAppliedIndex } = await mesh.http.cluster();
  for (const { raft } of mesh.nodes.values()) {
    await waitFor("the node has a snapshot", async () => {
      await raft.takeSnapshot();
      return raft.snapshotIndex >= redisAppliedIndex;
    });
  }
}

async function waitForHealthyMesh(world: World): Promise<void> {
  await waitFor("every node votes and is active, and Redis is current", async () => {
    const { members, commitIndex, redisAppliedIndex } =
      await world.expectOk<ClusterView>("getCluster");
    const { workers } = await world.expectOk<{ workers: { id: string; state: string }[] }>(
      "listWorkers",
    );
    const voters = members.filter(({ voter, matchIndex }) => voter && matchIndex >= commitIndex);
    const active = workers.filter(({ id, state }) => NODES.includes(id) && state === "active");
    return (
      voters.length === NODES.length &&
      active.length === NODES.length &&
      redisAppliedIndex === commitIndex
    );
  });
}

async function wipeRedis(world: World): Promise<void> {
  await world.mesh.wipeRedis();
  world.eventsFrom.clear();
  // A write makes the leader notice.
  await world.expectOk("pauseQueue", { path: ["unused"] });
  await waitForHealthyMesh(world);
}

/**
 * Kills every node and deletes every disk except `survivor`'s. `recover` returns the id of the node that it
 * recovered.
 */
async function simulateDisaster(
  world: World,
  survivor: string | undefined,
  recover: () => Promise<string>,
): Promise<void> {
  const { mesh } = world;
  await killAllNodes(mesh, NODES);
  for (const id of NODES)
    if (id !== survivor) await rm(path.join(nodesFolder(mesh), id), { recursive: true });
  const first = await recover();
  await mesh.restart(first);
  await Promise.all(NODES.filter((id) => id !== first).map((id) => mesh.restart(id)));
  world.eventsFrom.clear();
  await waitForHealthyMesh(world);
}

async function backUpLeader(world: World): Promise<void> {
  const { mesh, model } = world;
  const before = await readAllTasks(world);
  const rollBack = model.checkpoint();
  const file = path.join(mesh.config.nodes.dataDir, "backup.tgz");
  const folder = path.join(nodesFolder(mesh), await mesh.leader());
  await backUp({ folder, file, mesh: mesh.config.mesh, version: "0.0.0", now: () => new Date() });
  world.restoreBackup = async () => {
    await simulateDisaster(world, undefined, () => restoreFile(mesh, file));
    rollBack();
    interrupt(world);
    await expectUnchanged(world, before, true);
  };
}

async function recoverN1FromRedis({ mesh }: World): Promise<string> {
  await recoverFromRedis({
    target: redisTargetOf(mesh),
    folder: path.join(nodesFolder(mesh), "n1"),
    nodeId: "n1",
    address: mesh.addressOf("n1"),
    nowMs: Date.now(),
  });
  return "n1";
}

export const FAULTS = [
  command("snapshot", 2, {}, takeSnapshots),
  fault("wipeRedis", 2, false, wipeRedis),
  fault("killWorker", 1, true, async ({ worker }) => {
    await worker.kill();
    await worker.start();
  }),
  fault("killLeader", 1, false, async (world) => {
    const leader = await world.mesh.leader();
    world.mesh.kill(leader);
    await world.mesh.leader();
    await world.mesh.restart(leader);
    await waitForHealthyMesh(world);
  }),
  fault("replaceLeader", 1, false, async (world) => {
    const { mesh } = world;
    const leader = await mesh.leader();
    await world.expectOk("transferLeadership", { body: {} });
    await world.expectOk("drainWorker", { path: [leader] });
    await mesh.stopNode(leader);
    await mesh.startNode(leader);
    await waitForHealthyMesh(world);
  }),
];

export const RECOVERIES = [
  fault("recoverFromDisk", 1, true, async (world) => {
    const survivor = await world.mesh.leader();
    await simulateDisaster(world, survivor, async () => {
      await recoverFolder(world.mesh, path.join(nodesFolder(world.mesh), survivor));
      return survivor;
    });
  }),
  fault("recoverFromRedis", 1, true, async (world) => {
    const { mesh } = world;
    const mirroredIndex = () =>
      mesh.redis.withClient((redis) => redis.hget(`{tm:${mesh.config.mesh}}:settings`, "index"));
    const { commitIndex } = await mesh.http.cluster();
    // Settings reach Redis up to a second after they change.
    await world.expectOk("limitQueue", { path: ["unused"], body: {} });
    await waitFor(
      "Redis has the settings",
      async () => Number(await mirroredIndex()) > commitIndex,
    );
    await simulateDisaster(world, undefined, () => recoverN1FromRedis(world));
  }),
  command("backUp", 2, {}, backUpLeader),
  command("restoreBackup", 2, {}, (world) => world.restoreBackup?.()),
];
