// Tests prefetch, recalls and ordered keys with real workers on a real mesh.
import { setTimeout as delay } from "node:timers/promises";
import { createWorker } from "taskmesh/worker";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { ExternalWorkerProcess } from "../../support/external-worker.js";
import { Journal } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const WAIT_LIMIT_MS = 90_000;

let mesh: MeshProcess;
let nodes: string[];
const journal = new Journal();
const workers: ExternalWorkerProcess[] = [];

beforeAll(async () => {
  mesh = await MeshProcess.start({ config: { retries: { maxLosses: 2 } } });
  nodes = (await mesh.http.workers()).map(({ address }) => address);
}, 120_000);
afterEach(() => Promise.all(workers.splice(0).map((worker) => worker.close())));
afterAll(async () => {
  await mesh.close();
  journal.remove();
});

function launch(type: string, concurrency = 1): ExternalWorkerProcess {
  const worker = ExternalWorkerProcess.launch({
    name: type,
    nodes,
    types: [type],
    concurrency,
    journal,
  });
  workers.push(worker);
  return worker;
}

async function attach(type: string, concurrency = 1): Promise<ExternalWorkerProcess> {
  const worker = launch(type, concurrency);
  await worker.waitUntilAttached();
  return worker;
}

/** By default, each type has a queue of the same name. */
async function submit(
  type: string,
  length: number,
  dataAt: (index: number) => unknown = () => null,
  queue = type,
): Promise<string[]> {
  const items = Array.from({ length }, (_, index) => ({ type, queue, data: dataAt(index) }));
  const { results } = await mesh.http.expectOk<{ results: { task: { id: string } }[] }>(
    "POST",
    "/tasks/batch",
    items,
  );
  return results.map(({ task }) => task.id);
}

async function countTasks(queue: string, status: string): Promise<number> {
  // Only the task list includes prefetched tasks that have no slot yet. The queue's counts omit them.
  if (status === "running") return (await mesh.http.tasksOf(queue, status)).length;
  const { counts } = await mesh.http.expectOk<{ counts: Record<string, number> }>(
    "GET",
    `/queues/${queue}`,
  );
  return counts[status] ?? NaN;
}

const waitForCount = (queue: string, status: string, tasks: number): Promise<unknown> =>
  waitFor(
    `${tasks} tasks are ${status}`,
    async () => (await countTasks(queue, status)) === tasks,
    WAIT_LIMIT_MS,
  );

test("tasks behind a blocking handler are returned with no attempt recorded, and run in order on another worker", async () => {
  await attach("block");
  const ids = await submit("block", 200, (index) => ({ ms: index === 100 ? 600_000 : 0 }));

  await waitForCount("block", "completed", 100);
  await waitForCount("block", "running", 1);
  for (const task of await mesh.http.tasksOf("block", "pending")) {
    expect(task).toMatchObject({
      attempts: 0,
      history: [],
      workerId: null,
      startedAt: null,
      fence: null,
    });
  }

  await attach("block");
  await waitForCount("block", "completed", 199);
  const starts = journal.lines().filter(({ event }) => event === "started");
  starts.sort((a, b) => Number(BigInt(a.atNs) - BigInt(b.atNs)));
  expect(starts.map(({ id }) => id)).toEqual(ids);
  const fences = new Set(starts.map(({ fence }) => fence));
  expect(fences.size, "some entries assigned several tasks to the one slot").toBeLessThan(
    ids.length,
  );
  await mesh.http.expectOk("DELETE", `/tasks/${ids[100]}`);
});

test("a frozen worker starts no prefetched task after a pause, and shows one running task", async () => {
  const worker = await attach("hold");
  await waitFor(
    "the worker is frozen with prefetched tasks",
    async () => {
      if ((await countTasks("hold", "pending")) === 0) await submit("hold", 300, () => ({ ms: 5 }));
      if ((await countTasks("hold", "running")) < 4) return false;
      worker.signal("SIGSTOP");
      return true;
    },
    WAIT_LIMIT_MS,
  );

  await mesh.http.expectOk("POST", "/queues/hold/pause");
  const before = journal.starts().size;
  const queue = await mesh.http.expectOk<{ counts: { running: number } }>("GET", "/queues/hold");
  const reported = [queue.counts, await mesh.http.counts(), ...(await mesh.http.workers())];
  worker.signal("SIGCONT");
  await waitForCount("hold", "running", 0);

  // The task that had the slot may have been frozen just before it wrote to the journal.
  expect(journal.starts().size - before).toBeLessThanOrEqual(1);
  expect(Math.max(...reported.map(({ running }) => running))).toBeLessThanOrEqual(1);
});

/**
 * Pauses the queue or cancels the tasks. The returned function counts the starts since that was acknowledged.
 */
async function pauseOrCancel(action: string, queue: string, ids: string[]): Promise<() => number> {
  if (action === "pause") await mesh.http.expectOk("POST", `/queues/${queue}/pause`);
  else await Promise.all(ids.map((id) => mesh.http.call("DELETE", `/tasks/${id}`)));
  const ackNs = process.hrtime.bigint();
  return () =>
    ids.flatMap((id) => journal.of(id, "started")).filter(({ atNs }) => BigInt(atNs) > ackNs)
      .length;
}

/** Runs one more task. Once it has completed, the worker has started or dropped every earlier assignment. */
async function runOneMore(type: string, queue: string): Promise<void> {
  await submit(type, 1, () => ({ ms: 0 }), `${queue}-later`);
  await waitForCount(`${queue}-later`, "completed", 1);
}

test.each(["pause", "cancel"])(
  "tasks behind a synchronous handler do not start after a %s",
  async (action) => {
    const queue = `blocked-${action}`;
    await attach("block", 10);
    const ids = await submit("block", 10, () => ({ ms: 180 }), queue);
    await waitFor(
      "a task has started",
      () => ids.some((id) => journal.starts().has(id)),
      WAIT_LIMIT_MS,
    );

    const countLateStarts = await pauseOrCancel(action, queue, ids);
    await runOneMore("block", queue);

    // One handler may have been called, and descheduled before it wrote to the journal.
    expect(countLateStarts()).toBeLessThanOrEqual(1);
  },
);

test("a frozen worker starts no assigned task after a pause, and returns its tasks with no attempt recorded", async () => {
  const worker = await attach("note", 10);
  const ids: string[] = [];
  // The leader assigns nothing to a worker that has been silent for a second.
  await waitFor(
    "the worker is frozen with unread tasks in its socket",
    async () => {
      worker.signal("SIGSTOP");
      ids.push(...(await submit("note", 10)));
      if ((await countTasks("note", "running")) > 1) return true;
      worker.signal("SIGCONT");
      await waitForCount("note", "completed", ids.length);
      return false;
    },
    WAIT_LIMIT_MS,
  );

  const countLateStarts = await pauseOrCancel("pause", "note", ids);
  worker.signal("SIGCONT");
  await waitForCount("note", "running", 0);

  expect(countLateStarts()).toBe(0);
  const pending = await mesh.http.tasksOf("note", "pending");
  expect(pending).toMatchObject(Array(10).fill({ attempts: 0, history: [] }));
});

test.each(["timeout", "cancel"])(
  "an ordered key waits for a handler that ignores a %s",
  async (cause) => {
    const queue = `ordered-${cause}`;
    await mesh.http.expectOk("PUT", `/queues/${queue}`, { perKey: { ordered: true } });
    const writes: unknown[] = [];
    const [started, aborted, mayReturn] = [
      Promise.withResolvers(),
      Promise.withResolvers(),
      Promise.withResolvers(),
    ];
    const worker = createWorker({
      nodes,
      stopOnSignals: false,
      handlers: {
        [queue]: async ({ data }: { data: unknown }, { signal }: { signal: AbortSignal }) => {
          if (data === "stale") {
            signal.addEventListener("abort", () => aborted.resolve(undefined));
            started.resolve(undefined);
            await mayReturn.promise;
          }
          writes.push(data);
        },
      },
    });
    onTestFinished(() => worker.stop());
    await worker.start();
    const post = (data: string, concurrencyKey: string, options = {}) =>
      mesh.http.expectOk<{ id: string }>("POST", "/tasks", {
        type: queue,
        queue,
        data,
        concurrencyKey,
        ...options,
      });

    const { id } = await post(
      "stale",
      "a",
      cause === "timeout" ? { timeoutMs: 100, maxAttempts: 1 } : {},
    );
    await post("next", "a");
    await started.promise;
    if (cause === "cancel") await mesh.http.expectOk("DELETE", `/tasks/${id}`);
    await aborted.promise;
    await post("other key", "b");
    await waitFor(
      "the task with another key has run",
      () => writes.includes("other key"),
      WAIT_LIMIT_MS,
    );
    // A dead task would hold its key too, so check that this one is not dead yet.
    if (cause === "timeout")
      expect(await mesh.http.tasksOf(queue, "running")).toContainEqual(
        expect.objectContaining({ id }),
      );
    mayReturn.resolve(undefined);
    if (cause === "timeout") {
      await waitForCount(queue, "dead", 1);
      await mesh.http.expectOk("DELETE", `/tasks/${id}`);
    }
    await waitForCount(queue, "completed", 2);

    expect(writes).toEqual(["other key", "stale", "next"]);
  },
);

test("a poison task becomes dead, and the tasks that were prefetched with it complete", async () => {
  let isDone = false;
  const supervise = async (worker: ExternalWorkerProcess): Promise<void> => {
    await worker.exited;
    if (!isDone) await supervise(launch("risky"));
  };
  void supervise(await attach("risky"));
  try {
    const ids = await submit("risky", 100, (index) => (index === 80 ? "poison" : null));

    await waitForCount("risky", "dead", 1);
    await waitForCount("risky", "completed", 99);

    expect(await mesh.http.task(ids[80] ?? "")).toMatchObject({ error: { name: "NodeLost" } });
  } finally {
    isDone = true;
  }
});

test.each([true, false])(
  "per-type concurrency limits are enforced (prefetch: %s)",
  async (prefetch) => {
    const [limitOneType, limitThreeType] = [`one-${prefetch}`, `three-${prefetch}`];
    const limits = { [limitOneType]: 1, [limitThreeType]: 3 };
    const running: string[] = [];
    const maxRunning: Record<string, number> = {};
    const fences = new Set<number>();
    const handler = async (
      { type }: { type: string },
      { fence }: { fence: number },
    ): Promise<void> => {
      running.push(type);
      maxRunning[type] = Math.max(
        maxRunning[type] ?? 0,
        running.filter((other) => other === type).length,
      );
      if (type === limitOneType) fences.add(fence);
      await delay(1);
      running.splice(running.indexOf(type), 1);
    };
    const worker = createWorker({
      nodes,
      prefetch,
      stopOnSignals: false,
      concurrency: { types: limits },
      handlers: { [limitOneType]: handler, [limitThreeType]: handler },
    });
    onTestFinished(() => worker.stop());
    await worker.start();

    for (const type of [limitOneType, limitThreeType]) await submit(type, 100);
    for (const type of [limitOneType, limitThreeType]) await waitForCount(type, "completed", 100);

    expect(maxRunning).toEqual(limits);
    expect(fences.size < 100).toBe(prefetch);
  },
);
