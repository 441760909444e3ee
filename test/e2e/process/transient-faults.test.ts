// Tests long-running tasks under each kind of fault, on default settings. The tasks run in two application
// processes and in the nodes.
import { setTimeout as sleep } from "node:timers/promises";
import { afterAll, beforeAll, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { PROCESS_EXITED } from "../../../src/queue/task/attempt-ending.js";
import { ExternalWorkerProcess } from "../../support/external-worker.js";
import { Journal } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";
import { WorkerLink } from "../../support/worker-link.js";

const HOUR_MS = 3_600_000;
const journal = new Journal();
let mesh: MeshProcess;
let link: WorkerLink;
const workers: ExternalWorkerProcess[] = [];
const nodeTaskIds: string[] = [];
const workerTaskIds: string[] = [];

beforeAll(async () => {
  mesh = await MeshProcess.start();
  link = await WorkerLink.start();
  await waitFor("long leases are granted", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  const nodes = mesh.ports.slice(1).map((port) => `127.0.0.1:${port}`);
  for (const name of ["one", "two"]) {
    const options = { name, nodes, types: ["hold", "note"], concurrency: 21, journal };
    workers.push(await ExternalWorkerProcess.start({ ...options, env: link.environment }));
  }
  await waitForRecovery();
  for (let count = 0; count < 20; count++) {
    workerTaskIds.push((await mesh.http.submit({ type: "hold", data: { ms: HOUR_MS } })).id);
    nodeTaskIds.push((await mesh.http.submit({ type: "sleep", data: { ms: HOUR_MS } })).id);
  }
  await waitFor("all tasks run", () => workerTaskIds.every((id) => journal.starts().has(id)));
}, 180_000);
afterAll(async () => {
  for (const id of nodeTaskIds) await mesh.http.call("DELETE", `/tasks/${id}`);
  await Promise.all(workers.map((worker) => worker.close()));
  link.close();
  await mesh.close();
  journal.remove();
});

/** Waits until every process accepts tasks and one more task has finished. */
async function waitForRecovery() {
  await waitFor(
    "every process accepts tasks",
    async () => {
      const active = (await mesh.http.workers()).filter(({ state }) => state === "active");
      const pids = [...nodePids(), ...workers.map(({ pid }) => pid)];
      return pids.every((pid) => active.some((worker) => worker.pid === pid));
    },
    60_000,
  );
  const { id } = await waitFor("a task is accepted", () => mesh.http.submit({ type: "note" }));
  await mesh.http.waitUntilFinished(id);
}

const nodePids = () => mesh.nodeIds.map((id) => mesh.nodePid(id));
const tasksOf = (ids: string[]) => Promise.all(ids.map((id) => mesh.http.task(id)));

async function freeze(pids: number[], ms: number) {
  for (const pid of pids) process.kill(pid, "SIGSTOP");
  await sleep(ms);
  for (const pid of pids) process.kill(pid, "SIGCONT");
}

async function expectUninterrupted(ids: string[]) {
  await waitForRecovery();
  expect(journal.lines().filter(({ event }) => event === "aborted")).toEqual([]);
  for (const task of await tasksOf(ids))
    expect(task).toMatchObject({ status: "running", history: [] });
}

/** Checks that crash detection, and not lease expiry, ended the attempts. */
async function expectReassigned(ids: string[]) {
  expect(ids).not.toEqual([]);
  const tasks = await waitFor(
    "the tasks run again",
    async () => {
      const all = await tasksOf(ids);
      return all.every(({ status, history }) => status === "running" && history.length > 0) && all;
    },
    60_000,
  );
  for (const { history } of tasks) {
    expect(history).toMatchObject([{ outcome: "lost", error: PROCESS_EXITED }]);
  }
}

test.for([
  ["the leader freezes for 3 s", async () => freeze([mesh.nodePid(await mesh.leaderId())], 3_000)],
  [
    "the workers freeze for 10 s",
    () =>
      freeze(
        workers.map(({ pid }) => pid),
        10_000,
      ),
  ],
  ["all nodes freeze for 10 s", () => freeze(nodePids(), 10_000)],
  ["there is no quorum for 5 s", () => freeze(nodePids().slice(1), 5_000)],
  [
    "packets between workers and nodes are dropped for 10 s",
    async () => {
      link.cut();
      await sleep(10_000);
      link.heal();
    },
  ],
] as const)("no task restarts when %s", async ([, fault]) => {
  await fault();
  await expectUninterrupted([...workerTaskIds, ...nodeTaskIds]);
});

test("killing the leader restarts only the tasks that it ran itself", async () => {
  const leader = await mesh.leaderId();
  const affected = (await tasksOf(nodeTaskIds))
    .filter(({ workerId }) => workerId === leader)
    .map(({ id }) => id);
  // A frozen supervisor cannot restart the node, which would hand its tasks back.
  process.kill(mesh.pid, "SIGSTOP");
  process.kill(mesh.nodePid(leader), "SIGKILL");

  await expectReassigned(affected).finally(() => process.kill(mesh.pid, "SIGCONT"));
  await expectUninterrupted([
    ...workerTaskIds,
    ...nodeTaskIds.filter((id) => !affected.includes(id)),
  ]);
});

test("no task on an external worker restarts during a rolling restart of the nodes", async () => {
  for (const id of nodeTaskIds.splice(0)) await mesh.http.expectOk("DELETE", `/tasks/${id}`);
  for (const pid of nodePids()) {
    process.kill(pid, "SIGTERM");
    await waitFor("the node has restarted", () => !nodePids().includes(pid));
    await expectUninterrupted(workerTaskIds);
  }
});

test("the tasks of a killed worker do not wait for its lease", async () => {
  const killed = workers.pop();
  const affected = (await tasksOf(workerTaskIds)).filter(({ workerId }) => workerId === killed?.id);
  await killed?.close();

  await expectReassigned(affected.map(({ id }) => id));
});
