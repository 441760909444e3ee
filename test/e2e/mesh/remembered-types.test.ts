// Tests what the mesh remembers of a type while its workers are being redeployed.
import { connect, defineTasks, task, type TaskOptions } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";

const POLL_OPTIONS = { timeout: 90_000, interval: 100 };
const NODES = ["n1", "n2", "n3"];
const applicationHandler = (): string => "from the application";

let mesh: TestMesh;

beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(() => mesh.close());

async function deploy(
  handlers: Parameters<typeof createWorker>[0]["handlers"],
): Promise<ReturnType<typeof createWorker>> {
  const nodes = mesh.addressOf("n1");
  const worker = createWorker({ nodes, stopOnSignals: false, concurrency: 200, handlers });
  onTestFinished(() => worker.stop());
  await worker.start();
  return worker;
}

async function runTask(type: string, queue = "default"): Promise<unknown> {
  const { id } = await mesh.http.submit({ type, queue, data: { ms: 1 } });
  const { status, result } = await mesh.http.waitUntilFinished(id);
  expect(status).toBe("completed");
  return result;
}

async function deployAndStop(type: string): Promise<void> {
  const worker = await deploy({ [type]: applicationHandler });
  expect(await runTask(type)).toBe(applicationHandler());
  await worker.stop();
}

async function transferLeadership(): Promise<void> {
  const before = await mesh.leader();
  await vi.waitFor(async () => {
    await mesh.http.call("POST", "/cluster/transfer", {});
    expect(await mesh.leader()).not.toBe(before);
  }, POLL_OPTIONS);
  await mesh.waitForCommonLeader();
}

async function declare(
  type: string,
  defaults: TaskOptions,
  connection: object = { nodes: mesh.addressOf("n1") },
) {
  const tasks = defineTasks({ [type]: task(defaults) });
  const handlers = { [type]: () => `by the worker of ${defaults.queue ?? "default"}` };
  const worker = createWorker({ ...connection, stopOnSignals: false, tasks, handlers });
  onTestFinished(() => worker.stop());
  await worker.start();
  return worker;
}

test("a worker's defaults apply to every submitter, also after it has stopped and the leader has changed", async () => {
  const defaults = {
    queue: "billing",
    maxAttempts: 1,
    priority: 7,
    timeoutMs: 5_000,
    metadata: { team: "a" },
  };
  await (await declare("charge", defaults)).stop();
  await transferLeadership();
  const client = await connect({ nodes: mesh.addressOf("n2") });
  onTestFinished(() => client.close());

  const later = { delayMs: 3_600_000 };
  expect(await mesh.http.submit({ type: "charge", ...later })).toMatchObject(defaults);
  expect(await client.get((await client.submit("charge", null, later)).id)).toMatchObject(defaults);
  const own = { queue: "urgent", maxAttempts: 2 };
  expect(await mesh.http.submit({ type: "charge", ...own, ...later })).toMatchObject({
    ...defaults,
    ...own,
  });
});

test("a schedule follows the defaults of each deploy, except for its own options", async () => {
  const before = await declare("bill", { queue: "pay", maxAttempts: 5, priority: 1 });
  await mesh.http.expectOk("PUT", "/schedules/bill", {
    everyMs: 1_000,
    task: { type: "bill", priority: 9 },
  });
  onTestFinished(() => mesh.http.expectOk("DELETE", "/schedules/bill"));

  await mesh.http.expectOk(
    "PUT",
    "/schedules/bill",
    await mesh.http.expectOk("GET", "/schedules/bill"),
  );

  await declare(
    "bill",
    { queue: "billing", maxAttempts: 1, priority: 2 },
    { nodes: mesh.addressOf("n1"), queues: ["pay", "billing"] },
  );

  const expected = { queue: "billing", maxAttempts: 1, priority: 9 };
  await expect
    .poll(() => mesh.http.expectOk("GET", "/tasks?type=bill&limit=1"), POLL_OPTIONS)
    .toMatchObject({ tasks: [{ ...expected, schedule: "bill" }] });
  await before.stop();
  expect(await mesh.http.expectOk("GET", "/schedules/bill")).toMatchObject({ task: expected });
});

test("two applications that declare one type in different queues each run their own", async () => {
  const [shop] = [
    await declare("cleanup", { queue: "shop", maxAttempts: 1 }),
    await declare("cleanup", { queue: "blog" }),
  ];
  expect(await mesh.http.call("POST", "/tasks", { type: "cleanup" })).toMatchObject({
    status: 422,
    body: { field: "queue" },
  });
  await shop.stop();
  expect(await mesh.http.call("POST", "/tasks", { type: "cleanup" })).toMatchObject({
    status: 422,
  });

  const waiting = await mesh.http.submit({ type: "cleanup", queue: "shop" });

  expect(waiting.maxAttempts).toBe(1);
  expect(await runTask("cleanup", "blog")).toBe("by the worker of blog");
  expect(await runTask("cleanup", "unclaimed")).toBe("by the worker of blog");
  expect(JSON.stringify(await mesh.http.expectOk("GET", `/tasks/${waiting.id}/why`))).toContain(
    "for another queue",
  );
  await declare("cleanup", { queue: "shop" });
  expect(await mesh.http.waitUntilFinished(waiting.id)).toMatchObject({
    result: "by the worker of shop",
  });
});

test("a client's definition reserves its queue before its first worker starts", async () => {
  await declare("tidy", { queue: "first", maxAttempts: 9 });
  const client = await connect({
    nodes: mesh.addressOf("n2"),
    tasks: defineTasks({ tidy: task({ queue: "second" }) }),
  });
  onTestFinished(() => client.close());

  const own = await client.submit("tidy", null);

  expect(await runTask("tidy", "first")).toBe("by the worker of first");
  await declare("tidy", { queue: "second" });
  expect(await own.result()).toBe("by the worker of second");
  expect(await client.get(own.id)).toMatchObject({ maxAttempts: 3 });
});

test("a worker that declares no queue serves that of a client's definition", async () => {
  await declare("resize", { maxAttempts: 9 });
  const client = await connect({
    nodes: mesh.addressOf("n2"),
    tasks: defineTasks({ resize: task({ queue: "images" }) }),
  });
  onTestFinished(() => client.close());

  const { id } = await client.submit("resize", null);

  expect(await client.wait(id)).toMatchObject({ status: "completed", maxAttempts: 9 });
});

test("a deploy that gives a type a queue also runs the tasks in the default one", async () => {
  await (await declare("moved", {})).stop();
  const { id } = await mesh.http.submit({ type: "moved" });

  await declare("moved", { queue: "own" });

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({
    queue: "default",
    result: "by the worker of own",
  });
  await expect.poll(() => mesh.http.submit({ type: "moved" })).toMatchObject({ queue: "own" });
});

test("defaults do not cross the scope of a token", async () => {
  const tokens = new TestTokens();
  onTestFinished(() => tokens.remove());
  const [tenant, producer] = [
    tokens.add("tenant", "operate:acme"),
    tokens.add("producer", "submit:default"),
  ];
  const secured = await startMesh({ nodes: 1, tokens });
  onTestFinished(() => secured.close());
  const nodes = secured.addressOf("n1");
  await declare("export", { queue: "acme", maxAttempts: 9 }, { nodes, token: tenant });
  await declare("mail", { queue: "private", maxAttempts: 9 }, { nodes, token: tokens.admin });
  const client = await connect({ nodes, token: producer });
  onTestFinished(() => client.close());

  expect(await secured.http.submit({ type: "export" })).toMatchObject({
    queue: "default",
    maxAttempts: 3,
  });
  expect(await secured.http.submit({ type: "export", queue: "acme" })).toMatchObject({
    maxAttempts: 9,
  });
  expect(await secured.http.task((await client.submit("mail", null)).id)).toMatchObject({
    queue: "default",
  });
});

test("a worker with invalid defaults does not start", async () => {
  await expect(declare("invalid", { priority: 10 })).rejects.toThrow(
    'the definition of "invalid" is invalid: priority',
  );
});

test("schedules and child tasks may use a type whose worker has stopped", async () => {
  await deployAndStop("invoice");
  await deploy({ parent: (_task, context) => context.submit("invoice", null) });

  await runTask("parent");
  // A child without a worker would degrade the health that later tests wait for.
  await mesh.http.expectOk("POST", "/tasks/actions", {
    action: "cancel",
    filter: { type: "invoice" },
  });
  await mesh.http.expectOk("PUT", "/schedules/yearly", {
    cron: "0 0 1 1 *",
    task: { type: "invoice" },
  });
  expect(await mesh.http.call("POST", "/tasks", { type: "invoce" })).toMatchObject({
    status: 422,
    body: {
      code: "unknown_type",
      detail: expect.stringContaining('did you mean "invoice"?') as unknown,
    },
  });
});

test("a backlog without a worker does not block its queue under a new leader", async () => {
  await deployAndStop("report");
  const batch = Array.from({ length: 1_000 }, () => ({ type: "report", queue: "shared" }));
  for (let sent = 0; sent < 3; sent += 1) await mesh.http.expectOk("POST", "/tasks/batch", batch);
  // Queues share the leader's memory. With 100 more of them, the backlog no longer fits.
  const others = Array.from({ length: 100 }, (_, at) => ({ type: "report", queue: `q${at}` }));
  await mesh.http.expectOk("POST", "/tasks/batch", others);
  await transferLeadership();

  await runTask("sleep", "shared");

  const startedIds = new Set<string>();
  await deploy({ report: ({ id }) => void startedIds.add(id) });
  await expect.poll(() => startedIds.size, POLL_OPTIONS).toBe(3_100);
});

test.each(["email", "process"])(
  "%s waits for its worker through a transfer and a restart",
  async (type) => {
    await deployAndStop(type);
    const tasks = [await mesh.http.submit({ type })];
    await transferLeadership();
    tasks.push(await mesh.http.submit({ type }));
    for (const id of NODES) mesh.kill(id);
    await Promise.all(NODES.map((id) => mesh.restart(id)));
    await mesh.waitUntilHealthy();
    tasks.push(await mesh.http.submit({ type }));
    // An example handler would have taken the earlier tasks before this one.
    await runTask("sleep");

    await deploy({ [type]: applicationHandler });

    for (const { id } of tasks)
      expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: applicationHandler() });
  },
);
