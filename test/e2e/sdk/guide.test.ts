// Code blocks of the guide run as printed, against a real mesh.
import { setTimeout as delay } from "node:timers/promises";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { type Handler, registerErrors } from "taskmesh/worker";
import { runBlock } from "./guide-blocks.js";

let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  mesh = await startTestMesh();
  client = await mesh.connect({ timeoutMs: 60_000 });
}, 120_000);
afterAll(() => mesh.stop());

test("the examples of a delayed task and of schedules run as printed", async () => {
  await runBlock("schedules.md", "delayMs", { client });
  await runBlock("schedules.md", "nightly", { client });

  expect(await client.schedules.get("nightly")).toMatchObject({ task: { uniqueKey: "nightly" } });
  await runBlock("schedules.md", "startAt", { client });
  await runBlock("schedules.md", "sync(", { client });
  expect((await client.schedules.get("trial:reminders")).limit).toBe(3);
  expect((await client.schedules.get("billing:rates")).owner).toBe("billing");
});

test("the examples of priorities, limits and keys run as printed", async () => {
  await mesh.startWorker({ handlers: { remind: vi.fn(), reindex: vi.fn() } });

  await runBlock("priorities.md", "priority", { client });
  await runBlock("priorities.md", "weight", { client });
  expect((await client.queues.get("reports")).rate).toMatchObject({ count: 100, perMs: 60_000 });
  await runBlock("concurrency-keys.md", "acme", { client });
  expect((await client.queues.get("reports")).perKey?.concurrency).toBe(2);
  await runBlock("concurrency-keys.md", "keys.limit", { client });
  expect((await client.keys.get("acme")).queues).toMatchObject([{ concurrency: 30, weight: 4 }]);
  await runBlock("limits.md", "limits.set", { client });
  await expect.poll(async () => (await client.limits.get("llm")).used).toBe(900);
  await runBlock("task-keys.md", "order-17", { client });
  expect((await client.find({ uniqueKey: "order-17" }))?.status).toBe("cancelled");
  await runBlock("task-keys.md", "debounce", { client, document: { id: "doc-7" }, version: 1 });
  expect((await client.find({ debounceKey: "doc-7" }))?.debounce?.maxDelayMs).toBe(30_000);
});

test("an ordered key waits for its oldest task, and another key does not", async () => {
  const posted: number[] = [];
  const post: Handler = ({ data }, ctx) => {
    const { amount } = data as { amount: number };
    if (amount === 100 && !posted.includes(50)) ctx.snooze(20);
    posted.push(amount);
  };
  await mesh.startWorker({ handlers: { post } });

  await runBlock("concurrency-keys.md", "ledger", { client });

  await vi.waitFor(() => expect(posted).toEqual([50, 100, -30]));
});

test("a declined card falls back to an invoice, and the reminder loop exits on approval", async () => {
  class CardDeclined extends Error {}
  const chargeCard = vi.fn().mockRejectedValue(new CardDeclined("no funds"));
  const sendInvoice = vi.fn();
  const order: Handler = async (_, ctx) => {
    await runBlock("steps.md", "chargeCard", {
      ctx,
      chargeCard,
      sendInvoice,
      registerErrors,
      CardDeclined,
    });
    await runBlock("steps.md", "sendReminder", { ctx, sendReminder: vi.fn() });
  };
  await mesh.startWorker({ handlers: { order } });

  const handle = await client.submit("order", null, { maxAttempts: 1 });
  await client.sendEvent(handle.id, "approval", null);
  await handle.result();

  expect(chargeCard).toHaveBeenCalledOnce();
  expect(sendInvoice).toHaveBeenCalledOnce();
});

test("a shutdown lets an aborted handler clean up", async () => {
  const events: string[] = [];
  const long: Handler = async (_, { signal }) => {
    events.push("started");
    await delay(600_000, null, { signal }).catch(() => delay(700));
    events.push("cleaned up");
  };
  const worker = await mesh.startWorker({ handlers: { long }, stopGraceMs: 0 });
  await client.submit("long", null);
  await vi.waitFor(() => expect(events).toEqual(["started"]));

  await worker.stop();

  expect(events).toEqual(["started", "cleaned up"]);
});
