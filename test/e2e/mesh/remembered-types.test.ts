// Tests what producers see while the only worker of a type is being redeployed.
import { createWorker } from "taskmesh/worker";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";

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
