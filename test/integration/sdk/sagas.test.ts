// What the conformance cases do not show: cancelled trees, progress and large results.
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import {
  type HandlerContext,
  NonRetryableError,
  type StepContext,
  workflow,
} from "taskmesh/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Faults, Provider } from "../../e2e/conformance/workflows/provider.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  mesh = await startTestMesh();
  client = await mesh.connect({ timeoutMs: 60_000 });
});
afterEach(() => mesh.reset());
afterAll(() => mesh.stop());

const finished = (id: string) =>
  waitFor("the task has finished", () =>
    client.get(id).then((task) => task.finishedAt !== null && task),
  );
const waiting = (id: () => string, event: string) =>
  waitFor(`the task waits for ${event}`, async () =>
    (await client.get(id())).suspension?.events.includes(event),
  );

/** An order whose shipment, which `fulfil` may invoke in turn, is packed and waits for its pickup. */
async function startOrder(child: "ship" | "fulfil", faults: Faults = {}) {
  const state = { provider: new Provider(faults), shipment: "" };
  const request = async (action: string, { idempotencyKey }: StepContext) => {
    const response = await state.provider.serve(action, idempotencyKey);
    if ("error" in response) throw new NonRetryableError(response.error);
    return String(response.value);
  };
  const act = (ctx: HandlerContext, name: string) =>
    ctx.step(name, (step) => request(name, step), {
      undo: (receipt, step) => request(`undo ${receipt}`, step),
    });
  const recall = (_: unknown, step: StepContext) => request("recall", step);
  await mesh.startWorker({
    concurrency: 1,
    log: () => undefined,
    handlers: {
      order: workflow((_, ctx) =>
        act(ctx, "charge").then(() => ctx.invoke(child, null, { undo: recall })),
      ),
      fulfil: workflow((_, ctx) => ctx.invoke("ship", null, { undo: recall })),
      ship: workflow(async ({ id }, ctx) => {
        state.shipment = id;
        await act(ctx, "pack");
        await ctx.waitForEvent("pickup");
        await act(ctx, "ship");
      }),
    },
  });
  const { id } = await client.submit("order", null);
  await waiting(() => state.shipment, "pickup");
  return Object.assign(state, { id });
}

test.for([
  ["ship", false],
  ["ship", true],
  ["fulfil", false],
  ["fulfil", true],
] as const)(
  "a rollback stops %s before the refund, and a retry charges before it (whole tree: %s)",
  async ([child, isTree]) => {
    const { id, provider, shipment } = await startOrder(child);

    await client.cancel(id, { descendants: isTree });

    expect(await finished(id)).toMatchObject({
      status: "cancelled",
      rollback: { state: "finished" },
    });
    expect(provider.log).toEqual(["charge", "pack", "undo pack", "undo charge"]);
    await client.retry(id, { dependents: isTree });
    await waiting(() => shipment, "pickup");
    await client.sendEvent(shipment, "pickup", true);
    expect((await finished(id)).status).toBe("completed");
    expect(provider.log.slice(4)).toEqual(["charge", "pack", "ship"]);
  },
);

test("a failed undo two levels down stops the rollback, until its task is retried", async () => {
  const { id, provider, shipment } = await startOrder("fulfil", { "undo pack": ["decline"] });

  await client.cancel(id);

  expect(await finished(id)).toMatchObject({ status: "dead", stopped: true });
  expect(provider.effects).toEqual(["charge", "pack"]);
  await expect
    .poll(async () => (await fetch(`${mesh.gateway}/attention`)).json())
    .toMatchObject({ problems: [{ kind: "stopped", count: 1, taskId: shipment }] });
  await client.retry(shipment);
  expect((await finished(id)).status).toBe("cancelled");
  expect(provider.log.slice(-2)).toEqual(["undo pack", "undo charge"]);
});

test("progress neither disappears nor moves back when a workflow resumes", async () => {
  const report = workflow(async (_, ctx) => {
    ctx.progress(1);
    await ctx.step("render", () => ctx.progress(41));
    for (const event of ["first", "second"]) await ctx.waitForEvent(event);
    ctx.progress(90);
    await ctx.waitForEvent("third");
  });
  await mesh.startWorker({ handlers: { report } });
  const { id } = await client.submit("report", null);

  for (const [event, progress] of Object.entries({ first: 41, second: 41, third: 90 })) {
    await waiting(() => id, event);
    await expect.poll(async () => (await client.get(id)).progress).toBe(progress);
    await client.sendEvent(id, event, null);
  }

  expect((await finished(id)).progress).toBe(90);
});

test("a parent receives twenty results of 500 KB", async () => {
  const album = workflow(async (_, ctx) => {
    const pages = Array.from({ length: 20 }, (__, page) => ctx.invoke("page", page));
    return (await Promise.all(pages)).join("").length;
  });
  await mesh.startWorker({ handlers: { album, page: () => "x".repeat(500_000) } });

  expect(await (await client.submit("album", null)).result()).toBe(10_000_000);
});
