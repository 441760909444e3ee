// What the simulated sagas cannot show: trees of children, progress and limits, on a real mesh.
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import {
  type HandlerContext,
  NonRetryableError,
  type StepContext,
  workflow,
} from "taskmesh/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { Provider, type Receipt } from "../../simulation/handlers/provider.js";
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
async function startOrder(child: "ship" | "fulfil") {
  const state = { provider: new Provider(), shipment: "", failsUnpack: false };
  const act = (ctx: HandlerContext, name: string) =>
    ctx.step(name, (step) => state.provider.perform(name, step.idempotencyKey), {
      undo: (receipt: Receipt, step: StepContext) => {
        if (name === "pack" && state.failsUnpack) throw new NonRetryableError("unavailable");
        state.provider.reverse(receipt, step.idempotencyKey);
      },
    });
  await mesh.startWorker({
    concurrency: 1,
    log: () => undefined,
    handlers: {
      order: workflow((_, ctx) => act(ctx, "charge").then(() => ctx.invoke(child))),
      fulfil: workflow((_, ctx) => ctx.invoke("ship")),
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
    expect(provider.ledger.splice(0)).toEqual(["charge", "pack", "undo pack", "undo charge"]);
    await client.retry(id, { dependents: isTree });
    await waiting(() => shipment, "pickup");
    await client.sendEvent(shipment, "pickup", true);
    expect((await finished(id)).status).toBe("completed");
    expect(provider.ledger).toEqual(["charge", "pack", "ship"]);
  },
);

test.for(["ship", "fulfil"] as const)(
  "a rollback fails until that under %s has finished",
  async (child) => {
    const order = Object.assign(await startOrder(child), { failsUnpack: true });

    await client.cancel(order.id);

    expect((await finished(order.id)).error?.message).toContain(
      `the rollback of child ${order.shipment} failed`,
    );
    order.failsUnpack = false;
    for (const id of [order.shipment, order.id]) await client.retry(id);
    expect((await finished(order.id)).status).toBe("cancelled");
    expect(order.provider.active.size).toBe(0);
  },
);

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
