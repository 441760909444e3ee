// Per-key limits, named limits and order on real nodes, through leader kills and a wiped Redis.
import { Redis } from "ioredis";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const HOUR_MS = 3_600_000;
const KEYS = ["a", "b", "c"];

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

/** Submits `count` tasks for each key. Later tasks have a higher priority. */
async function fillQueue(queue: string, perKey: object, count: number, ms: number): Promise<void> {
  await mesh.http.expectOk("PUT", `/queues/${queue}`, { perKey });
  const tasks = KEYS.flatMap((key) =>
    Array.from({ length: count }, (_, n) => ({
      ...{ type: "sleep", data: { ms }, queue, concurrencyKey: key, priority: n % 10 },
      metadata: { key, n: String(n) },
    })),
  );
  await mesh.http.expectOk("POST", "/tasks/batch", tasks);
}

async function killLeader(): Promise<void> {
  const leader = await mesh.leader();
  mesh.kill(leader);
  await waitFor("another node is the leader", () => (mesh.currentLeader() ?? leader) !== leader);
  await mesh.restart(leader);
  await mesh.ready(3);
}

function waitForTasks(queue: string, status: string, count: number): Promise<TaskView[]> {
  return waitFor(
    `${count} tasks of ${queue} are ${status}`,
    async () => {
      const tasks = await mesh.http.tasksOf(queue, status);
      expect(tasks).toHaveLength(count);
      return tasks;
    },
    90_000,
  );
}

function waitForReason(id: string, code: string): Promise<unknown> {
  return waitFor(`/why reports ${code}`, async () => {
    const { body } = await mesh.http.call<{ reasons?: { code: string }[] }>(
      "GET",
      `/tasks/${id}/why`,
    );
    return body.reasons?.some((reason) => reason.code === code) === true;
  });
}

test("limits and order survive leader kills and a wiped Redis", { timeout: 180_000 }, async () => {
  await fillQueue("rated", { rate: { count: 1, perMs: HOUR_MS } }, 3, 0);
  await fillQueue("limited", { concurrency: 2 }, 3, HOUR_MS);
  await fillQueue("ordered", { ordered: true }, 40, 150);
  const blockedTask = { type: "process", data: "x", queue: "ordered", concurrencyKey: "held" };
  const head = await mesh.http.submit({ ...blockedTask, delayMs: HOUR_MS });
  const next = await mesh.http.submit(blockedTask);
  await mesh.http.expectOk("POST", "/keys/paused/pause");
  const paused = await mesh.http.submit({ type: "process", data: "x", concurrencyKey: "paused" });
  const rate = { count: 100, perMs: HOUR_MS, burst: 100 };
  await mesh.http.expectOk("PUT", "/limits/llm", { rate });
  const metered = { type: "process", data: "x", queue: "metered", uses: { llm: 40 } };
  await mesh.http.expectOk("POST", "/tasks/batch", [metered, metered, metered]);
  await waitForTasks("metered", "completed", 2);
  // A restarted node now reads the limits from its snapshot.
  await mesh.http.expectOk("POST", "/cluster/compact");

  await killLeader();
  const redis = new Redis(mesh.redis.url);
  await redis.flushall();
  redis.disconnect();
  await killLeader();

  const ordered = await waitForTasks("ordered", "completed", 3 * 40);
  for (const key of KEYS) {
    const fences = ordered
      .filter(({ metadata }) => metadata["key"] === key)
      .sort((a, b) => Number(a.metadata["n"]) - Number(b.metadata["n"]))
      .flatMap(({ history }) => history.map(({ fence }) => fence));
    expect(fences).toEqual([...new Set(fences)].sort((a, b) => a - b));
  }
  await waitForTasks("limited", "running", 3 * 2);
  const rateLimitedTasks = await mesh.http.tasksOf("rated");
  expect(rateLimitedTasks.flatMap(({ history }) => history)).toHaveLength(3);

  await waitForReason(
    rateLimitedTasks.find(({ history }) => history.length === 0)?.id ?? "",
    "key_rate",
  );
  await waitForReason(
    (await mesh.http.submit({ ...blockedTask, queue: "limited", concurrencyKey: "a", priority: 0 }))
      .id,
    "key_concurrency",
  );
  await waitForReason((await waitForTasks("metered", "pending", 1))[0]?.id ?? "", "limit_rate");
  await waitForReason(paused.id, "key_paused");
  await mesh.http.expectOk("POST", "/keys/paused/resume");
  expect((await mesh.http.waitUntilFinished(paused.id)).status).toBe("completed");
  await waitForReason(next.id, "key_order");
  await mesh.http.expectOk("DELETE", `/tasks/${head.id}`);
  expect((await mesh.http.waitUntilFinished(next.id)).status).toBe("completed");
  expect(await mesh.violations()).toEqual([]);
});
