// The guarantees that prefetch could break, with real workers on a real mesh.
import { setTimeout as delay } from "node:timers/promises";
import { createWorker } from "taskmesh/worker";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { PREFETCH_SINCE } from "../../src/queue/state/mesh-version.js";
import { ExternalWorkerProcess } from "../support/external-worker.js";
import { Journal } from "../support/journal.js";
import { MeshProcess } from "../support/mesh-process.js";
import { waitFor } from "../support/wait-for.js";

const PATIENCE_MS = 90_000;
vi.setConfig({ testTimeout: 2 * PATIENCE_MS });

let mesh: MeshProcess;
let nodes: string[];
const journal = new Journal();
const workers: ExternalWorkerProcess[] = [];

beforeAll(async () => {
  mesh = await MeshProcess.start({ config: { retries: { maxLosses: 2 } } });
  await waitFor("the mesh supports prefetch", () => mesh.http.speaks(PREFETCH_SINCE));
  nodes = (await mesh.http.workers()).map(({ address }) => address);
}, 120_000);
afterEach(() => Promise.all(workers.splice(0).map((worker) => worker.close())));
afterAll(async () => {
  await mesh.close();
  journal.remove();
}, 60_000);

function launch(type: string): ExternalWorkerProcess {
  const worker = ExternalWorkerProcess.launch({
    name: type,
    nodes,
    types: [type],
    concurrency: 1,
    journal,
  });
  workers.push(worker);
  return worker;
}

async function attach(type: string): Promise<ExternalWorkerProcess> {
  const worker = launch(type);
  await worker.attached();
  return worker;
}

/** Each type has a queue of the same name. */
async function submit(
  type: string,
  length: number,
  dataAt: (at: number) => unknown = () => null,
): Promise<string[]> {
  const items = Array.from({ length }, (_, at) => ({ type, queue: type, data: dataAt(at) }));
  const { results } = await mesh.http.expectOk<{ results: { task: { id: string } }[] }>(
    "POST",
    "/tasks/batch",
    items,
  );
  return results.map(({ task }) => task.id);
}

async function count(queue: string, status: string): Promise<number> {
  // Only the list includes prefetched tasks that have no slot.
  if (status === "running") return (await mesh.http.tasksOf(queue, status)).length;
  const { counts } = await mesh.http.expectOk<{ counts: Record<string, number> }>(
    "GET",
    `/queues/${queue}`,
  );
  return counts[status] ?? NaN;
}

const reaches = (queue: string, status: string, tasks: number): Promise<unknown> =>
  waitFor(
    `${tasks} tasks are ${status}`,
    async () => (await count(queue, status)) === tasks,
    PATIENCE_MS,
  );

test("tasks behind a handler that blocks are returned without a trace, and run in order elsewhere", async () => {
  await attach("block");
  const ids = await submit("block", 200, (at) => ({ ms: at === 100 ? 600_000 : 0 }));

  await reaches("block", "completed", 100);
  await reaches("block", "running", 1);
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
  await reaches("block", "completed", 199);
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
    "it is frozen with prefetched tasks",
    async () => {
      if ((await count("hold", "pending")) === 0) await submit("hold", 300, () => ({ ms: 5 }));
      if ((await count("hold", "running")) < 4) return false;
      worker.signal("SIGSTOP");
      return true;
    },
    PATIENCE_MS,
  );

  await mesh.http.expectOk("POST", "/queues/hold/pause");
  const before = journal.starts().size;
  const queue = await mesh.http.expectOk<{ counts: { running: number } }>("GET", "/queues/hold");
  const shown = [queue.counts, await mesh.http.counts(), ...(await mesh.http.workers())];
  worker.signal("SIGCONT");
  await reaches("hold", "running", 0);

  // The task that had the slot may have been frozen just before it wrote to the journal.
  expect(journal.starts().size - before).toBeLessThanOrEqual(1);
  expect(Math.max(...shown.map(({ running }) => running))).toBeLessThanOrEqual(1);
});

test("a poison task dies, and the tasks that were prefetched with it complete", async () => {
  let isOver = false;
  const supervise = async (worker: ExternalWorkerProcess): Promise<void> => {
    await worker.ended;
    if (!isOver) await supervise(launch("risky"));
  };
  void supervise(await attach("risky"));
  try {
    const ids = await submit("risky", 100, (at) => (at === 80 ? "poison" : null));

    await reaches("risky", "dead", 1);
    await reaches("risky", "completed", 99);

    expect(await mesh.http.task(ids[80] ?? "")).toMatchObject({ error: { name: "NodeLost" } });
  } finally {
    isOver = true;
  }
});

test.each([true, false])("limits by type hold with prefetch: %s", async (prefetch) => {
  const [one, three] = [`one-${prefetch}`, `three-${prefetch}`];
  const limits = { [one]: 1, [three]: 3 };
  const running: string[] = [];
  const most: Record<string, number> = {};
  const fences = new Set<number>();
  const handler = async (
    { type }: { type: string },
    { fence }: { fence: number },
  ): Promise<void> => {
    running.push(type);
    most[type] = Math.max(most[type] ?? 0, running.filter((other) => other === type).length);
    if (type === one) fences.add(fence);
    await delay(1);
    running.splice(running.indexOf(type), 1);
  };
  const worker = createWorker({
    nodes,
    prefetch,
    stopOnSignals: false,
    concurrency: { types: limits },
    handlers: { [one]: handler, [three]: handler },
  });
  onTestFinished(() => worker.stop());
  await worker.start();

  for (const type of [one, three]) await submit(type, 100);
  for (const type of [one, three]) await reaches(type, "completed", 100);

  expect(most).toEqual(limits);
  expect(fences.size < 100).toBe(prefetch);
});
