// A mesh repairs a Redis that has lost keys, and clients cannot grow a full one.
import { expect, onTestFinished, test } from "vitest";
import type { Change } from "../../../../src/gen/mesh/v1/transaction.js";
import { RedisKeys } from "../../../../src/queue/redis/keys.js";
import type { RaftNode } from "../../../../src/raft/index.js";
import { callMesh } from "../../../support/mesh-calls.js";
import { RedisServer } from "../../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { changes, taskRef, transaction } from "../../../support/transactions.js";
import { waitFor } from "../../../support/wait-for.js";

const keys = new RedisKeys("test");
const TEXT = "x".repeat(100_000);
const TASK = { type: "note", queue: "paused", data: { text: TEXT } };

async function startWithBacklog(count: number, ...args: string[]) {
  const mesh = await startMesh({ nodes: 1, redis: { server: await RedisServer.start({ args }) } });
  onTestFinished(() => mesh.close());
  await mesh.http.expectOk("POST", "/queues/paused/pause");
  const ids: string[] = [];
  while (ids.length < count) ids.push((await mesh.http.submit(TASK)).id);
  await expectStored(mesh, ids);
  return { mesh, ids };
}

async function expectStored(mesh: TestMesh, ids: readonly string[]): Promise<void> {
  const names = ids.flatMap((id) => [keys.task(id), keys.data(id)]);
  await waitFor("Redis has every task", () =>
    mesh.redis.withClient(async (redis) => (await redis.exists(names)) === names.length),
  );
  await mesh.waitUntilHealthy();
  expect(await mesh.contradictions()).toEqual([]);
}

test("deleted payloads return on their own, and never reach a snapshot", async () => {
  const { mesh, ids } = await startWithBacklog(5);
  const deletePayloads = () =>
    mesh.redis.withClient((redis) => redis.del(ids.map((id) => keys.data(id))));
  await deletePayloads();
  await expectStored(mesh, ids);

  await deletePayloads();
  const raft = mesh.nodes.get("n1")?.raft as RaftNode;
  await waitFor("a snapshot is taken", async () => {
    await raft.takeSnapshot();
    return raft.snapshotIndex > 0;
  });
  await mesh.wipeRedis();
  await expectStored(mesh, ids);
});

test("a task is not reported as next if the earlier task of its ordered key is lost", async () => {
  const { mesh } = await startWithBacklog(1);
  await mesh.http.expectOk("PUT", "/queues/ordered", { perKey: { ordered: true } });
  const task = { type: "note", queue: "ordered", concurrencyKey: "k", data: { text: "" } };
  const first = await mesh.http.submit({ ...task, delayMs: 3_600_000 });
  const { id } = await mesh.http.submit(task);
  const explain = async () =>
    JSON.stringify((await mesh.http.call("GET", `/tasks/${id}/why`)).body);
  const waitForKeyOrder = () =>
    waitFor("the key's order is the reason", async () => (await explain()).includes("key_order"));
  await waitForKeyOrder();

  await mesh.redis.withClient((redis) => redis.del(keys.task(first.id)));

  expect(await explain()).toMatch(/key_order|redis_behind|redis_unavailable/);
  await waitForKeyOrder();
});

test("an evicting Redis is reported, hides no task, and is rebuilt once it has room", async () => {
  const { mesh, ids } = await startWithBacklog(30, "--maxmemory-policy", "allkeys-lru");
  await mesh.redis.set("maxmemory", "4mb");
  await mesh.waitUntilDegraded(/Redis/);
  const responses = await Promise.all(ids.map((id) => mesh.http.call("GET", `/tasks/${id}`)));
  expect(responses.map(({ status }) => status)).not.toContain(404);

  await mesh.redis.set("maxmemory", "20mb");
  await expectStored(mesh, ids);
});

test("submissions stop before Redis would evict tasks", async () => {
  const { mesh } = await startWithBacklog(
    1,
    "--maxmemory-policy",
    "allkeys-lru",
    "--maxmemory",
    "8mb",
  );
  for (let i = 0; i < 70; i++) await mesh.http.call("POST", "/tasks", TASK);
  expect(await mesh.redis.withClient((redis) => redis.info("stats"))).toContain("evicted_keys:0");
});

test("a full Redis accepts only the writes that let tasks finish", async () => {
  const {
    mesh,
    ids: [waiting = ""],
  } = await startWithBacklog(1);
  const { id } = await mesh.http.submit({ type: "hold", data: { ms: 60_000 } });
  await waitFor("the task is running", async () => (await mesh.http.task(id)).status === "running");
  await mesh.redis.set("maxmemory", "1mb");
  await mesh.waitUntilDegraded(/maxmemory/);
  const write = async (queue: string, ...list: Change[]) => {
    const request = {
      transactions: [transaction(queue, list)],
      session: "",
      sequence: 0,
      settledThrough: 0,
    };
    const [result] = (await callMesh(mesh, "transact", request)).results;
    return result?.rejected?.code ?? result?.applied;
  };
  const setOwn = (owner: string) =>
    changes.set({ queue: "", owner: taskRef({ id: owner }), key: "k" }, TEXT);
  const counters = Array.from({ length: 65 }, (_, n) => changes.increment(`k${n}`));

  expect(await write("default", changes.set("k", TEXT))).toBe("overloaded");
  expect(await write("other", ...counters)).toBe("overloaded");
  expect(await write("paused", setOwn(waiting))).toBe("overloaded");
  expect(await write("paused", changes.edit({ id: waiting }, { data: `"${TEXT}"` }))).toBe(
    "overloaded",
  );
  expect(await mesh.http.call("PATCH", `/tasks/${waiting}`, { data: TEXT })).toMatchObject({
    status: 503,
  });

  const log = (task: string) => callMesh(mesh, "appendTaskLog", { id: task, messages: ["line"] });
  expect([await log(id), await log(waiting)]).toEqual([{ count: 1 }, { count: 0 }]);
  expect(await write("default", setOwn(id))).toBe(true);
  expect(await write("default", changes.increment("limiter"), changes.set("k"))).toBe(true);
  expect(await write("results", changes.set("celery-task-meta-1", TEXT))).toBe(true);
  await mesh.http.expectOk("DELETE", `/tasks/${id}`);
});
