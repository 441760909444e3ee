import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { createWorker, NonRetryableError, workflow } from "taskmesh/worker";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
beforeAll(async () => {
  mesh = await startTestMesh({ acceptUnknownTypes: true });
}, 120_000);
afterEach(() => mesh.reset());
afterAll(() => mesh.stop());

test("a reset keeps one test's workers, tasks and schedules from the next", async () => {
  const client = await mesh.connect({ timeoutMs: 60_000 });
  const unhandled = await client.submit("unhandled", 1, { queue: "any" });
  await mesh.startWorker({
    handlers: { greet: () => "earlier", nap: (_, ctx) => ctx.sleep("nap", 3_600_000) },
  });
  await client.schedules.put("often", { everyMs: 200, task: { type: "greet", data: 1 } });
  const leftovers = [
    unhandled,
    await client.submit("nap", 1),
    await client.submit("greet", 1, { delayMs: 3_600_000 }),
  ];

  await mesh.reset();

  for (const { id } of leftovers) expect((await client.get(id)).status).toBe("cancelled");
  await expect(client.schedules.get("often")).rejects.toMatchObject({ code: "not_found" });
  const next = await client.submit("greet", 1);
  await mesh.startWorker({ handlers: { greet: () => "later" } });
  expect(await next.result()).toBe("later");
  expect((await client.submit("also-unhandled", 1)).created).toBe(true);
}, 120_000);

test("a reset ends a block, and frees an ordered key that a dead task holds", async () => {
  const client = await mesh.connect({ timeoutMs: 60_000 });
  const options = { queue: "ledger", concurrencyKey: "ada", maxAttempts: 1 };
  await client.queues.limit("ledger", { perKey: { ordered: true } });
  await client.wait((await client.submit("fail", { times: 1 }, options)).id);
  await client.limits.set("llm", {});
  await client.limits.block("llm", 3_600_000);

  await mesh.reset();

  const next = await client.submit("process", "x", { ...options, uses: { llm: 1 } });
  expect((await client.wait(next.id)).status).toBe("completed");
}, 120_000);

test.each(["replaced", "running"])(
  "no undo runs after a reset, with a %s worker",
  async (queue) => {
    const calls: string[] = [];
    const { promise: released, resolve: release } = Promise.withResolvers<void>();
    const saga = workflow(async ({ data }, ctx) => {
      const call = async (step: string): Promise<void> => {
        calls.push(`${step}: ${String(data)}`);
        if (data === `${step} hangs`) await released;
        if (data === `${step} fails`) throw new Error("unavailable");
      };
      await ctx.step("reserve", () => call("reserve"), { undo: () => call("release") });
      await ctx.step("charge", () => call("charge"), { undo: () => call("refund") });
      if (String(data).startsWith("refund")) throw new NonRetryableError("sold out");
      if (data === "parent") await ctx.invoke("saga", "child", { queue });
      await ctx.waitForEvent("approval");
    });
    const paused = `${queue}-paused`;
    const options = {
      handlers: { saga, probe: () => 1 },
      queues: [queue, paused],
      concurrency: 10,
      log: () => undefined,
    };
    if (queue === "replaced") await mesh.startWorker(options);
    else {
      const worker = createWorker({ ...options, nodes: mesh.nodes, stopOnSignals: false });
      onTestFinished(() => worker.stop());
      await worker.start();
    }
    const client = await mesh.connect({ timeoutMs: 60_000 });
    const backoff = { type: "fixed", delayMs: 60_000 } as const;
    for (const data of ["parent", "charge hangs", "refund hangs", "refund fails"])
      await client.submit("saga", data, { queue, backoff });
    const { id } = await client.submit("saga", "paused", { queue: paused });
    await waitFor("every saga waits", () => calls.length === 14);
    await client.queues.pause(paused);
    await client.cancel(id);

    await mesh.reset();

    for await (const task of client.list({ type: "saga" })) expect(task.status).toBe("cancelled");
    release();
    await client.queues.resume(paused);
    if (queue === "replaced") await mesh.startWorker(options);
    for (const name of options.queues)
      await (await client.submit("probe", 1, { queue: name })).result();
    expect(calls.slice(14)).toEqual([]);
  },
);
