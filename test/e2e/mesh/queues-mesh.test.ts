// Tests queue settings on a real mesh. They apply on every node and survive leader changes.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { callMesh } from "../../support/mesh-calls.js";
import type { ProblemView, TaskView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

interface QueueView {
  readonly name: string;
  readonly paused: boolean;
  readonly concurrency: number | null;
  readonly rate: { readonly count: number; readonly perMs: number; readonly burst: number } | null;
  readonly weight: number;
  readonly counts: Readonly<Record<string, number>> | null;
}

/** Maximum delay between a task's assignment and its start. */
const MAX_START_DELAY_MS = 1_000;

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close(), 60_000);

const putQueue = (name: string, body: unknown) =>
  mesh.http.call<QueueView & ProblemView>("PUT", `/queues/${name}`, body);
const getQueue = (name: string) => mesh.http.expectOk<QueueView>("GET", `/queues/${name}`);
const postAction = (name: string, action: "pause" | "resume") =>
  mesh.http.expectOk<QueueView>("POST", `/queues/${name}/${action}`);

async function submit(queue: string, count: number, task: object): Promise<void> {
  const items = Array.from({ length: count }, () => ({ ...task, queue }));
  await mesh.http.expectOk("POST", "/tasks/batch", items);
}

const waitForCompleted = (queue: string, count: number) =>
  waitFor(
    `${count} tasks of ${queue} have completed`,
    async () => (await getQueue(queue)).counts?.["completed"] === count,
    60_000,
  );

/** Peak number of concurrent tasks, according to their recorded times. */
function peakConcurrency(tasks: readonly TaskView[]): number {
  const changes = tasks.flatMap(({ startedAt, finishedAt }) => [
    { atMs: Date.parse(startedAt ?? ""), change: 1 },
    { atMs: Date.parse(finishedAt ?? ""), change: -1 },
  ]);
  // Within one millisecond, sort a finish before the start that reused its slot.
  changes.sort((a, b) => a.atMs - b.atMs || a.change - b.change);
  let running = 0;
  return Math.max(...changes.map(({ change }) => (running += change)));
}

/** Kills the leader and restarts it once another node is elected. */
async function killLeader(): Promise<void> {
  const leader = await mesh.leader();
  mesh.kill(leader);
  await waitFor("another node is the leader", () => {
    const current = mesh.currentLeader();
    return current !== undefined && current !== leader;
  });
  await mesh.restart(leader);
  await mesh.ready(3);
}

describe("named queues", { timeout: 120_000 }, () => {
  test("stay paused under load after a leader failure, while other queues continue", async () => {
    await submit("held", 200, { type: "sleep", data: { ms: 50 } });
    await submit("free", 200, { type: "sleep", data: { ms: 50 } });

    const paused = await postAction("held", "pause");
    // Later assignments have a higher fence. Start times are unreliable here, because a node may start an
    // earlier assignment late.
    const { commitIndex } = await mesh.http.cluster();
    await killLeader();
    await submit("held", 10, { type: "process" });
    await waitForCompleted("free", 200);

    expect(paused).toMatchObject({ name: "held", paused: true });
    const fences = (await mesh.http.tasksOf("held")).map(({ fence }) => fence ?? 0);
    expect(Math.max(...fences)).toBeLessThanOrEqual(commitIndex);
    const health = await mesh.http.expectOk<{
      queues: { queues: { name: string; paused: boolean }[] };
    }>("GET", "/health");
    expect(health.queues.queues).toContainEqual(
      expect.objectContaining({ name: "held", paused: true }),
    );
    expect((await getQueue("held")).counts?.["pending"]).toBeGreaterThan(0);

    await postAction("held", "resume");
    await waitForCompleted("held", 210);
  });

  test("reach but never exceed their concurrency limit across all nodes", async () => {
    await putQueue("three", { concurrency: 3 });
    const task = { type: "sleep", data: { ms: 40 } };
    await submit("three", 60, task);
    await waitFor(
      "at least ten tasks have completed",
      async () => ((await getQueue("three")).counts?.["completed"] ?? 0) > 9,
    );
    await killLeader();
    await waitForCompleted("three", 60);
    const before = new Set((await mesh.http.tasksOf("three")).map(({ id }) => id));
    await submit("three", 30, task);
    await waitForCompleted("three", 90);

    const tasks = await mesh.http.tasksOf("three");
    expect(peakConcurrency(tasks)).toBe(3);
    // The killed node's tasks have released their slots.
    expect(peakConcurrency(tasks.filter(({ id }) => !before.has(id)))).toBe(3);
    expect(new Set(tasks.map(({ workerId }) => workerId)).size).toBeGreaterThan(1);
  });

  test("respect their rate limit across a leader change", async () => {
    const rate = { count: 10, perMs: 1_000, burst: 2 };
    expect((await putQueue("slow", { rate })).body).toMatchObject({
      rate,
      concurrency: null,
      weight: 1,
    });
    await submit("slow", 30, { type: "process" });
    await mesh.http.expectOk("POST", "/cluster/transfer", {});
    await waitForCompleted("slow", 30);

    const starts = (await mesh.http.tasksOf("slow"))
      .map(({ startedAt }) => Date.parse(startedAt ?? ""))
      .sort((a, b) => a - b);
    // The recorded start time can be slightly later than the assignment in the log.
    const excessStarts = starts.filter((startMs, from) =>
      starts.some((endMs, to) => {
        const refilled = ((endMs - startMs + 1 + MAX_START_DELAY_MS) * rate.count) / rate.perMs;
        return to > from && to - from + 1 >= rate.burst + refilled;
      }),
    );
    expect(excessStarts).toEqual([]);
  });

  test("are listed by name with their settings and task counts", async () => {
    await putQueue("listed-a", { weight: 7 });
    await submit("listed-b", 3, { type: "process" });
    await submit("listed-b", 2, { type: "process", delayMs: 3_600_000 });
    await submit("listed-b", 1, { type: "fail", maxAttempts: 1 });
    await waitFor("three tasks have completed and one is dead", async () => {
      const { counts } = await getQueue("listed-b");
      return counts?.["completed"] === 3 && counts["dead"] === 1;
    });

    const first = await mesh.http.expectOk<{ queues: QueueView[]; nextCursor: string | null }>(
      "GET",
      "/queues?limit=1&cursor=listed",
    );
    const rest = await mesh.http.expectOk<{ queues: QueueView[] }>(
      "GET",
      `/queues?cursor=${first.nextCursor ?? ""}`,
    );

    const zeroCounts = {
      scheduled: 0,
      pending: 0,
      running: 0,
      completed: 0,
      dead: 0,
      cancelled: 0,
    };
    expect(first.queues).toEqual([
      {
        name: "listed-a",
        paused: false,
        concurrency: null,
        rate: null,
        weight: 7,
        perKey: null,
        counts: zeroCounts,
      },
    ]);
    expect(rest.queues[0]).toMatchObject({
      name: "listed-b",
      weight: 1,
      counts: { ...zeroCounts, scheduled: 2, completed: 3, dead: 1 },
    });
    await putQueue("listed-a", { weight: null });
    expect(await getQueue("listed-a")).toMatchObject({ weight: 1 });
  });

  test.each([
    ["unknown field", { colour: 1 }, "colour"],
    ["zero concurrency", { concurrency: 0 }, "concurrency"],
    ["a rate without a period", { rate: { count: 1 } }, "rate.perMs"],
    ["weight", { weight: 1_001 }, "weight"],
  ])("reject an invalid setting and name the field: %s", async (_name, body, field) => {
    const response = await putQueue("refused", body);

    expect([response.status, response.body.field]).toEqual([422, field]);
  });

  test("require a valid name", async () => {
    const { status, body } = await putQueue("a%20b", { weight: 2 });

    expect([status, body.field]).toEqual([422, "name"]);
  });
});

test("concurrent updates each change one limit and keep the others", async () => {
  const update = (body: object) => mesh.http.call("PATCH", "/queues/updated", body);
  const rate = { count: 5, perMs: 1_000, burst: 2 };
  const retention = { completedMs: 5, deadCount: 7 };
  await putQueue("updated", { concurrency: 3, rate, weight: 2, perKey: { rate }, retention });

  await Promise.all(
    [
      { concurrency: null },
      { workerWaitMs: 600_000 },
      { perKey: { concurrency: 4 } },
      { retention: { completedMs: null, deadMs: 0 } },
    ].map(update),
  );

  expect((await update({ perKey: { ordered: true } })).status).toBe(422);
  expect(await getQueue("updated")).toMatchObject({
    concurrency: null,
    rate,
    weight: 2,
    perKey: { concurrency: 4, rate, ordered: false },
    retention: { completedMs: null, deadMs: 0, deadCount: 7 },
  });
  await putQueue("updated", { rate: null });
  expect(await getQueue("updated")).toMatchObject({ rate: null, workerWaitMs: 600_000 });
  await update({ workerWaitMs: null });
  expect(await getQueue("updated")).not.toHaveProperty("workerWaitMs");
});

test("a queue counts only its own tasks of a worker", async () => {
  const { id } = await mesh.http.submit({ type: "sleep", data: { ms: 600_000 }, queue: "own" });
  const workerId = await waitFor(
    "it runs",
    async () => (await mesh.http.task(id)).workerId ?? false,
  );

  expect(await callMesh(mesh, "getQueue", { name: "own", workerId })).toMatchObject({
    workerTasks: 1,
  });
  expect(await callMesh(mesh, "getQueue", { name: "other", workerId })).toMatchObject({
    workerTasks: 0,
  });
});

test("without Redis, a linearizable read fails instead of omitting the counts", async ({
  onTestFinished,
}) => {
  const read = (linearizable: boolean) => callMesh(mesh, "getQueue", { name: "own", linearizable });
  await read(true);
  await mesh.stopRedis();
  onTestFinished(() => mesh.startRedis());

  await expect(read(true)).rejects.toMatchObject({ code: "redis_unavailable" });
  expect((await read(false)).queue).toMatchObject({ controls: { name: "own" }, counts: undefined });
});
