// Tests disaster recovery after losing all disks, or all but one. Recovery must restore what it can and report
// what was lost.
import { existsSync } from "node:fs";
import { mkdir, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { afterEach, expect, onTestFinished, test, vi } from "vitest";
import type { TaskToRun } from "../../../../src/gen/mesh/v1/external_worker_service.js";
import { backUp } from "../../../../src/node/recovery/backup.js";
import {
  obstacleOf,
  planFromSurvivor,
  recoverFromRedis,
  recoverFromSurvivor,
} from "../../../../src/node/recovery/recovery.js";
import { RedisKeys } from "../../../../src/queue/redis/keys.js";
import { RedisScript } from "../../../../src/queue/redis/script.js";
import { COMPACTING } from "../../../support/compacting.js";
import { EventClient } from "../../../support/event-client.js";
import { RawWorker } from "../../../support/raw-worker.js";
import {
  killAllNodes,
  recoverFolder,
  redisTargetOf,
  restoreFile,
} from "../../../support/recovery.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

let mesh: TestMesh;
afterEach(() => mesh.close(), 60_000);

const nodesFolder = (): string => path.join(mesh.config.nodes.dataDir, "nodes");
const folderOf = (id: string): string => path.join(nodesFolder(), id);

/** Kills every node and deletes the disks of those in `lost`. */
async function simulateDisaster(...lost: readonly string[]): Promise<void> {
  await killAllNodes(mesh, ["n1", "n2", "n3"]);
  for (const id of lost) await rm(folderOf(id), { recursive: true });
}

const planOf = (id: string) => planFromSurvivor(folderOf(id), redisTargetOf(mesh));

async function statusesOf(ids: readonly string[]): Promise<string[]> {
  const tasks = await Promise.all(ids.map((id) => mesh.http.task(id)));
  return [...new Set(tasks.map(({ status }) => status))];
}

const DELAYED_TASK = { type: "note", delayMs: 3_600_000 };

test("a mesh recovered from one survivor has every acknowledged task and can grow again", async () => {
  mesh = await startMesh();
  const delayedIds = (await mesh.submitMany(5, DELAYED_TASK)).map(({ id }) => id);
  await mesh.http.expectOk("POST", "/queues/mail/pause");
  await simulateDisaster("n1", "n3");

  const plan = await planOf("n2");
  expect(plan.others.map(({ id, told }) => `${id} ${told}`)).toEqual([
    "n1 does not respond",
    "n3 does not respond",
  ]);
  await recoverFolder(mesh, folderOf("n2"));
  // A repeated recovery, as after an interruption, must keep the first one's entries. Its indexes need 39 bits.
  await recoverFromSurvivor(plan, "test", { nowMs: Date.now(), aboveFence: 4e11 });

  await mesh.restart("n2");
  await Promise.all([mesh.restart("n1"), mesh.restart("n3")]);
  await mesh.ready(3);
  expect(await statusesOf(delayedIds)).toEqual(["scheduled"]);
  for (const { id } of await mesh.submitMany(20, { type: "note" })) {
    const { status, fence } = await mesh.http.waitUntilFinished(id);
    expect(status).toBe("completed");
    expect(fence).toBeGreaterThan(4e11);
  }
  expect(await mesh.contradictions()).toEqual([]);
  expect(await mesh.http.expectOk("GET", "/queues/mail")).toMatchObject({ paused: true });
});

test("a survivor is not recovered while another voter is running", async () => {
  mesh = await startMesh();
  mesh.kill("n2");
  await mesh.waitForKilledNodes();

  const plan = await planOf("n2");

  expect(obstacleOf(plan)).toContain("is running as n1");
});

test("the plan lists the tasks that the survivor lacks, and Redis is reset to the survivor's state", async () => {
  mesh = await startMesh();
  await mesh.leaderAmong(["n1", "n2", "n3"]);
  const lagging = await mesh.follower();
  const [replicated] = await mesh.submitMany(1, DELAYED_TASK);
  await waitFor(`${lagging} has replicated the task`, async () => {
    const { members } = await mesh.http.cluster();
    const indexes = members.map(({ matchIndex }) => matchIndex);
    return Math.min(...indexes) === Math.max(...indexes);
  });
  mesh.faults.isolate(lagging);
  const lost = (await mesh.submitMany(3, DELAYED_TASK)).map(({ id }) => id);
  await waitFor("Redis shows the new tasks", async () => (await statusesOf(lost)).length === 1);
  await simulateDisaster(...["n1", "n2", "n3"].filter((id) => id !== lagging));

  const plan = await planOf(lagging);
  expect(plan.redis?.index).toBeGreaterThan(plan.remains.lastIndex);
  expect(plan.redis?.tasksPast.ids).toEqual(expect.arrayContaining(lost));
  await recoverFolder(mesh, folderOf(lagging));

  mesh.faults.heal();
  await mesh.restart(lagging);
  await mesh.ready(1);
  await mesh.waitUntilHealthy();
  await waitFor("Redis matches the survivor's state", async () => {
    return (await statusesOf([replicated?.id ?? ""]))[0] === "scheduled";
  });
  // Read through the gateway that acknowledged them, which has not restarted.
  for (const id of lost) {
    await waitFor(`task ${id} is not found`, async () => {
      return (await mesh.http.call("GET", `/tasks/${id}`)).status === 404;
    });
  }
  expect(await mesh.contradictions()).toEqual([]);
});

test("a backup taken under load is restored completely, even without Redis data", async () => {
  // A backup reads one node's folder. Three nodes in this thread would starve the load on a busy machine.
  mesh = await startMesh({ nodes: 1, raft: COMPACTING });
  const load = mesh.load();
  const delayedIds = (await mesh.submitMany(5, DELAYED_TASK)).map(({ id }) => id);
  const file = path.join(mesh.config.nodes.dataDir, "backup.tgz");
  await mesh.waitForAcknowledgements(100);
  const leader = await mesh.leader();
  for (let round = 0; round < 5; round += 1) {
    const now = (): Date => new Date();
    await backUp({ folder: folderOf(leader), file, mesh: "test", version: "0.0.0", now });
    await mesh.waitForAcknowledgements(50);
  }
  await load.stop();
  await simulateDisaster(leader);
  await mesh.wipeRedis();

  expect(existsSync(folderOf(leader))).toBe(false);
  expect(await restoreFile(mesh, file)).toBe(leader);
  await mesh.restart(leader);
  await mesh.ready(1);
  await waitFor("Redis is restored", async () => (await statusesOf(delayedIds))[0] === "scheduled");
  expect(await mesh.contradictions()).toEqual([]);
});

test("recovery from Redis alone restores tasks and settings, and reruns running tasks", async () => {
  mesh = await startMesh();
  const delayedIds = (await mesh.submitMany(5, DELAYED_TASK)).map(({ id }) => id);
  const running = (await mesh.submitMany(3, { type: "hold", data: { ms: 300 } })).map(
    ({ id }) => id,
  );
  const settingsIndex = () =>
    mesh.redis.withClient(async (client) =>
      Number(await client.hget("{tm:test}:settings", "index")),
    );
  await waitFor("Redis has the initial settings", async () => (await settingsIndex()) > 0);
  const before = await settingsIndex();
  await mesh.http.expectOk("POST", "/queues/mail/pause");
  await waitFor(
    "Redis shows that the queue is paused",
    async () => (await settingsIndex()) > before,
  );
  await waitFor("Redis shows all scheduled tasks", async () => {
    const { scheduled } = await mesh.http.counts();
    return scheduled === 5;
  });
  await simulateDisaster("n1", "n2", "n3");

  const options = {
    target: redisTargetOf(mesh),
    address: mesh.addressOf("n1"),
    folder: folderOf("n1"),
    nodeId: "n1",
    nowMs: Date.now(),
  };
  await mkdir(folderOf("n3"));
  await writeFile(path.join(folderOf("n3"), "identity"), "that of a disk");
  await expect(recoverFromRedis(options)).rejects.toThrow("has the disk of n3");
  await rm(folderOf("n3"), { recursive: true });
  await recoverFromRedis(options);

  await mesh.restart("n1");
  await mesh.ready(1);
  expect(await statusesOf(delayedIds)).toEqual(["scheduled"]);
  for (const id of running)
    expect((await mesh.http.waitUntilFinished(id)).status).toBe("completed");
  expect(await mesh.http.expectOk("GET", "/queues/mail")).toMatchObject({ paused: true });
  expect(await mesh.contradictions()).toEqual([]);
});

test.for(["a fixed release", "a recovery from Redis"])(
  "an entry that fails in every rebuild is reported, until %s",
  async (remedy) => {
    mesh = await startMesh({ nodes: 1 });
    const { applied } = new RedisKeys("test");
    const earlier = await mesh.http.submit(DELAYED_TASK);
    const run = Reflect.get(RedisScript.prototype, "run");
    let failures = 0;
    const bug = vi.spyOn(RedisScript.prototype, "run").mockImplementation(function (
      this: RedisScript,
      redis,
      prefix,
      args,
    ) {
      if (!args.some((arg) => String(arg).includes("poison")))
        return run.call(this, redis, prefix, args);
      failures += 1;
      return redis.eval("error('a bug')", 0);
    });
    onTestFinished(() => bug.mockRestore());
    const poison = await mesh.http.submit({ ...DELAYED_TASK, data: "poison" });

    const [, index] = await waitFor(
      "the health report names the entry",
      async () =>
        /entry (\d+) of the log \(submit\) fails even in a rebuilt Redis.*a bug/.exec(
          JSON.stringify((await mesh.http.call("GET", "/health")).body),
        ) ?? false,
    );
    // The report precedes the last rebuild.
    let stablePolls = 0;
    await waitFor("Redis stays at the entry before it", async () => {
      const value = await mesh.redis.withClient((redis) => redis.get(applied));
      stablePolls = value?.startsWith(`${Number(index) - 1} `) ? stablePolls + 1 : 0;
      return stablePolls >= 20;
    });
    expect(failures).toBe(2);

    const isFixed = remedy === "a fixed release";
    await simulateDisaster(...(isFixed ? [] : ["n1"]));
    if (isFixed) bug.mockRestore();
    else
      await recoverFromRedis({
        target: redisTargetOf(mesh),
        address: mesh.addressOf("n1"),
        folder: folderOf("n1"),
        nodeId: "n1",
        nowMs: Date.now(),
      });
    await mesh.restart("n1");
    await mesh.waitUntilHealthy();
    expect(await statusesOf([earlier.id])).toEqual(["scheduled"]);
    expect((await mesh.http.call("GET", `/tasks/${poison.id}`)).status).toBe(isFixed ? 200 : 404);
  },
);

test("restoring a backup revokes a live worker's attempts, and never repeats a fence", async () => {
  mesh = await startMesh({ nodes: 1 });
  const assigned: TaskToRun[] = [];
  const workers: RawWorker[] = [];
  onTestFinished(() => workers.forEach((worker) => worker.close()));
  /** Attaches as the same session, which still holds its latest attempt. */
  const attach = async (): Promise<RawWorker> => {
    const held = assigned.slice(-1).map(({ taskId, fence }) => ({ taskId, fence }));
    const worker = new RawWorker(mesh.addressOf("n1"), (task) => assigned.push(task));
    worker.hello({ types: ["outside"], held, attachment: workers.push(worker) });
    worker.startKeepalives();
    await waitFor("the worker has a lease", () =>
      worker.received.some(({ $case }) => $case === "lease"),
    );
    return worker;
  };
  await attach();
  const { id } = await mesh.http.expectOk<{ id: string }>("POST", "/tasks", { type: "outside" });
  await waitFor("the task runs", () => assigned.length === 1);
  const file = path.join(mesh.config.nodes.dataDir, "backup.tgz");
  const now = (): Date => new Date();
  await backUp({ folder: folderOf("n1"), file, mesh: "test", version: "0.0.0", now });
  const events = new EventClient(`${mesh.http.url}/events`);
  onTestFinished(() => events.close());
  await waitFor("the watcher is connected", () => events.isOpen);
  const [lost] = await mesh.submitMany(1, DELAYED_TASK);
  await waitFor(
    "the watcher has seen a task that is not in the backup",
    () => events.changes.length > 0,
  );

  // The second restore finds the first one's mesh in Redis, and the third finds nothing.
  for (const losesRedis of [false, false, true]) {
    const oldAttempt = assigned.at(-1) as TaskToRun;
    await simulateDisaster("n1");
    if (losesRedis) await mesh.wipeRedis();
    await restoreFile(mesh, file);
    await mesh.restart("n1");
    const worker = await attach();
    worker.report(oldAttempt, { $case: "result", value: "1" });

    await waitFor("the task is assigned again", () => assigned.at(-1) !== oldAttempt);
    expect(assigned.at(-1)).toMatchObject({ taskId: id, attempt: 1, resumed: true });
    expect(assigned.at(-1)?.fence).toBeGreaterThan(oldAttempt.fence);
    expect(worker.received.find(({ $case }) => $case === "endings")).toMatchObject({
      value: { attempts: [{ taskId: id, fence: oldAttempt.fence }] },
    });
    const child = mesh.submitAt("n1", { type: "note", parent: id, parentFence: oldAttempt.fence });
    await expect(child).rejects.toThrow("no running attempt");
    await waitFor("the task is running", async () => (await statusesOf([id]))[0] === "running");
    expect((await mesh.http.task(id)).history).toMatchObject([{ outcome: "handed_back" }]);
    expect((await mesh.http.call("GET", `/tasks/${lost?.id}`)).status).toBe(404);
    await waitFor("the watcher was reset", () => events.resets > 0);
  }
});
