// Tests a real mesh in which one node half works: its disk hangs or is slow, or it alone cannot reach Redis.
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { nodeFileSystem } from "../../../src/raft/index.js";
import { connect } from "../../../src/sdk/client/index.js";
import { ExternalWorkerProcess } from "../../support/external-worker.js";
import type { HealthView, ProblemView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
/** The least time that a sync takes, by node. */
const syncMs = new Map<string, number>();

beforeEach(async () => {
  const open = nodeFileSystem.open.bind(nodeFileSystem);
  vi.spyOn(nodeFileSystem, "open").mockImplementation(async (name, mode) => {
    const file = await open(name, mode);
    const sync = file.sync.bind(file);
    const id = name.split(`${path.sep}nodes${path.sep}`)[1]?.split(path.sep)[0] ?? "";
    file.sync = async () => {
      const startedAtMs = performance.now();
      while (performance.now() - startedAtMs < (syncMs.get(id) ?? 0)) await sleep(20);
      return sync();
    };
    return file;
  });
  mesh = await startMesh();
});
afterEach(async () => {
  syncMs.clear();
  await mesh.close();
  vi.restoreAllMocks();
});

const health = () => mesh.http.call<HealthView>("GET", "/health");
const waitForFinding = (node: string | null, part: string) =>
  waitFor(`health names ${part}`, async () =>
    (await health()).body.findings.some((one) => one.node === node && one.part === part),
  );
const waitUntilReady = () =>
  waitFor("the mesh is ready", async () => (await health()).body.readiness.ready);
const othersThan = (id: string) => ["n1", "n2", "n3"].filter((one) => one !== id);

test("a hung disk is named on an idle mesh, and with another node stopped nothing commits", async () => {
  const [hung = "", other = ""] = await mesh.followers();
  syncMs.set(hung, Infinity);
  await waitForFinding(hung, "disk");
  expect((await health()).body).toMatchObject({ status: "degraded", readiness: { ready: false } });
  const { id } = await mesh.http.submit({ type: "note" });
  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "completed" });

  await mesh.stopNode(other);
  await waitForFinding(null, "commit");
  expect(await health()).toMatchObject({ status: 503, body: { status: "unhealthy" } });
  const { body } = await mesh.http.call<ProblemView>("POST", "/tasks", { type: "note" });
  expect(body.code).toBe("no_leader");
  expect((await mesh.http.call("GET", "/health/live")).status).toBe(200);

  syncMs.clear();
  await mesh.startNode(other);
  await waitUntilReady();
  expect(await mesh.violations()).toEqual([]);
});

test("a leader with a slow disk hands over, and sends its workers to other nodes", async () => {
  const slow = await mesh.leader();
  const worker = await ExternalWorkerProcess.start({
    ...{ name: "outside", types: ["note"], journal: mesh.journal },
    nodes: [mesh.addressOf(slow)],
  });
  onTestFinished(() => worker.close());
  syncMs.set(slow, 1_000);

  await mesh.leaderAmong(othersThan(slow));
  await waitForFinding(slow, "disk");
  await waitFor("the worker has moved", async () => {
    const { body } = await mesh.http.call<{ workers: { id: string; attachedBy: string }[] }>(
      "GET",
      "/workers",
    );
    return othersThan(slow).includes(
      body.workers.find(({ id }) => id === worker.id)?.attachedBy ?? "",
    );
  });
});

test("a leader that alone cannot reach Redis hands over, and forwards reads", async () => {
  const cutOff = await mesh.leader();
  const client = await connect({ nodes: [mesh.addressOf(cutOff)] });
  onTestFinished(() => client.close());
  const { id } = await mesh.http.submit({ type: "note", queue: "before" });
  await mesh.http.waitUntilFinished(id);
  mesh.isolateFromRedis(cutOff);

  await mesh.leaderAmong(othersThan(cutOff));
  await waitForFinding(cutOff, "redis-access");
  const request = { id, waitMs: 0, linearizable: true, minIndex: 0 };
  const read = await new Promise((resolve) =>
    mesh.at(cutOff).tasks.getTask(request, (error, response) => resolve(error ?? response.task)),
  );
  expect(read).toMatchObject({ id, queue: "before" });
  expect(await client.get(id)).toMatchObject({ status: "completed" });

  mesh.faults.heal();
  await waitUntilReady();
});

test("every node reports a read-only Redis, so that none looks fitter than the leader", async () => {
  await mesh.redis.withClient((client) => client.replicaof("127.0.0.1", 1));
  await mesh.http.submit({ type: "note" });

  const isCurrent = /^node n\d: it cannot use the Redis primary: READONLY/;
  await expect
    .poll(async () => (await health()).body.findings.filter((one) => isCurrent.test(one.message)))
    .toHaveLength(3);

  await mesh.redis.withClient((client) => client.replicaof("NO", "ONE"));
  await waitUntilReady();
});
