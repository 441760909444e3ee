// A mesh recovers from a full Redis without an operator, and retention is limited by size.
import { describe, expect, onTestFinished, test } from "vitest";
import { RedisServer } from "../../../support/redis-server.js";
import { type MeshOptions, startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const MIB = 1_048_576;
const LARGE_TASK = { type: "note", data: { text: "x".repeat(100_000) } };

async function startMeshWithMaxmemory(
  maxmemory: string,
  options: MeshOptions = {},
): Promise<TestMesh> {
  const server = await RedisServer.start({ args: ["--maxmemory", maxmemory] });
  const mesh = await startMesh({ nodes: 1, redis: { server }, ...options });
  onTestFinished(() => mesh.close());
  return mesh;
}

/** Submits large tasks until one is rejected because Redis is full, and returns the accepted ids. */
async function fillRedis(mesh: TestMesh): Promise<string[]> {
  const ids: string[] = [];
  while (ids.length < 200) {
    const { status, body } = await mesh.http.call<{ id: string }>("POST", "/tasks", LARGE_TASK);
    if (status === 201) ids.push(body.id);
    else if (status === 503 && JSON.stringify(body).includes("raise maxmemory")) return ids;
  }
  throw new Error("Redis never became full");
}

async function expectRecovery(mesh: TestMesh): Promise<void> {
  await mesh.waitUntilHealthy();
  const { id } = await waitFor("a task is accepted", () => mesh.http.submit(LARGE_TASK));
  await waitFor("the task has started", () => mesh.journal.starts().has(id));
  expect(await mesh.contradictions()).toEqual([]);
}

describe("a full Redis", { timeout: 120_000 }, () => {
  test.each([
    ["default retention", {}],
    ["expiry by age alone", { completed: { maxAgeMs: 1_000, maxBytes: 1_000 * MIB } }],
  ])("runs its backlog and recovers with %s", async (_name, retention) => {
    const mesh = await startMeshWithMaxmemory("16mb", { retention });
    await mesh.http.expectOk("POST", "/queues/default/pause");
    const ids = await fillRedis(mesh);
    expect(ids.length).toBeGreaterThan(50);
    // Well over the limit, whatever Redis frees in client buffers.
    await mesh.redis.set("maxmemory", "10mb");
    await mesh.waitUntilDegraded(/maxmemory/);

    await mesh.stopNode("n1");
    await mesh.startNode("n1");
    await waitFor("the queue resumes", () => mesh.http.expectOk("POST", "/queues/default/resume"));

    await expect.poll(() => [...mesh.journal.starts().keys()]).toEqual(expect.arrayContaining(ids));
    await expectRecovery(mesh);
  });
});

test(
  "retention.completed.maxBytes keeps the newest tasks that fit",
  { timeout: 120_000 },
  async () => {
    const mesh = await startMeshWithMaxmemory("0", {
      retention: { completed: { maxBytes: 550_000 } },
    });
    const ids: string[] = [];
    for (let i = 0; i < 12; i++) {
      const { id } = await mesh.http.submit(LARGE_TASK);
      await mesh.http.waitUntilFinished(id);
      ids.push(id);
    }

    await expect
      .poll(async () => (await mesh.http.tasksOf("default")).map(({ id }) => id).sort())
      .toEqual(ids.slice(-5).sort());
  },
);
