// Ordinary programs of a service with two tenants, on default settings. Neither may notice the other.
import { setImmediate } from "node:timers/promises";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import type { Client, SubmitOptions } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import {
  defineTasks,
  type Handler,
  NonRetryableError,
  task,
  type WorkerOptions,
  workflow,
} from "taskmesh/worker";
import { waitFor } from "../../../support/wait-for.js";

const TENANTS = ["acme", "bolt"] as const;
const LATER = { delayMs: 3_600_000 };

let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  mesh = await startTestMesh({ acceptUnknownTypes: true });
  client = await mesh.connect();
}, 120_000);
afterEach(async () => {
  await mesh.reset();
  await client.deleteMany({ all: true });
  for (const key of TENANTS) await client.keys.remove(key);
});
afterAll(() => mesh.stop());

const work = (handlers: WorkerOptions["handlers"], options = {}) =>
  mesh.startWorker({ log: () => undefined, handlers, ...options });
/** Submits a task for each tenant, whose data is the tenant's name. */
const submitForBoth = (type: string, options: SubmitOptions = {}) =>
  Promise.all(TENANTS.map((key) => client.submit(type, key, { concurrencyKey: key, ...options })));
const resultsOf = (handles: { result(): Promise<unknown> }[]) =>
  Promise.all(handles.map((one) => one.result()));
const tasksOf = (concurrencyKey: string) => Array.fromAsync(client.list({ concurrencyKey }));
const echo: Handler = ({ data }) => data;
const fail: Handler = ({ data }) =>
  Promise.reject(new NonRetryableError(`no account for ${String(data)}`));
const post = (path: string, body: unknown, headers = {}) =>
  fetch(mesh.gateway + path, {
    method: "POST",
    headers: { "content-type": "application/json", ...headers },
    body: JSON.stringify(body),
  });

test("workflows invoke a child with the same key", async () => {
  await work({
    page: echo,
    book: workflow(({ data }, ctx) => ctx.invoke("page", data, { key: "1" })),
  });

  expect(await resultsOf(await submitForBoth("book"))).toEqual(TENANTS);
});

test("steps with the same name get different idempotency keys", async () => {
  await work({
    pay: workflow((_, ctx) => ctx.step("charge", ({ idempotencyKey }) => idempotencyKey)),
  });

  expect(new Set(await resultsOf(await submitForBoth("pay"))).size).toBe(2);
});

test("approvals have the same event ID", async () => {
  await work({ refund: workflow((_, ctx) => ctx.waitForEvent("approval")) });
  const handles = await submitForBoth("refund");

  await Promise.all(
    handles.map(({ id }, at) => client.sendEvent(id, "approval", at, { eventId: "1" })),
  );

  expect(await resultsOf(handles)).toEqual([0, 1]);
});

test.each(["uniqueKey", "idempotencyKey"])(
  "a lookup by %s and tenant finds only that tenant's task",
  async (field) => {
    await client.submit("export", 1, { [field]: "june", concurrencyKey: "acme", ...LATER });
    const filter = { [field]: "june", concurrencyKey: "bolt" };

    expect(await client.find(filter)).toBeUndefined();
    expect(await client.cancelMany(filter)).toBe(0);
  },
);

test("a unique key that is free again is used by the next tenant, and each finds its own", async () => {
  await work({ export: echo });
  for (const concurrencyKey of TENANTS)
    await (
      await client.submit("export", concurrencyKey, { uniqueKey: "june", concurrencyKey })
    ).result();

  const found = await Promise.all(
    TENANTS.map((concurrencyKey) => client.find({ uniqueKey: "june", concurrencyKey })),
  );

  expect(found.map((one) => one?.result)).toEqual(TENANTS);
});

test("a debounce key that is free again is used by the next tenant, and the first retries its dead task", async () => {
  const debounce = { key: "doc-1", delayMs: 1 };
  const worker = await work({
    index: (one, ctx) => (one.data === "acme" ? fail : echo)(one, ctx),
  });
  const dead = await client.wait(
    (await client.submit("index", "acme", { debounce, concurrencyKey: "acme" })).id,
  );
  await (await client.submit("index", "bolt", { debounce, concurrencyKey: "bolt" })).result();
  await worker.stop();
  await work({ index: echo });

  await client.retry(dead.id);

  expect(await client.wait(dead.id)).toMatchObject({ result: "acme" });
});

test("a bulk submission rejects only the item that has another tenant's key", async () => {
  const items = ["acme", "bolt", "acme"].map((key) => ({
    type: "mail",
    data: key,
    concurrencyKey: key,
    idempotencyKey: "welcome",
    ...LATER,
  }));

  const outcomes = await client.submitMany(items);

  expect(outcomes.map((one) => one.error?.code ?? "accepted")).toEqual([
    "accepted",
    "key_reused",
    "accepted",
  ]);
});

test("HTTP requests have the same Idempotency-Key", async () => {
  const send = (key: string) =>
    post(
      "/tasks",
      { type: "mail", data: key, concurrencyKey: key },
      {
        "idempotency-key": "import-1",
      },
    );
  await send("acme");

  expect(await (await send("bolt")).json()).toMatchObject({ code: "key_reused" });
});

test("a filter that the call does not know is not ignored", async () => {
  const first = async (items: () => AsyncIterable<unknown>) =>
    items()[Symbol.asyncIterator]().next();
  const calls = [
    () => client.list({ tenant: "acme" } as object),
    () => client.list({ metadata: { tenant: "acme" } } as object),
    () => client.watch({ concurrencyKey: "acme" } as object),
    () =>
      (client.schedules.list as (filter: object) => AsyncIterable<unknown>)({
        concurrencyKey: "acme",
      }),
    () => client.keys.list({ key: "acme" } as object),
  ];
  await submitForBoth("mail");

  for (const call of calls)
    await expect(first(call)).rejects.toMatchObject({ code: "invalid_field" });
  for (const path of ["/events", "/schedules", "/dead-letters/groups", "/keys"])
    expect((await fetch(`${mesh.gateway}${path}?tenant=acme`)).status).toBe(422);
});

test("a missing tenant does not mean every tenant", async () => {
  await submitForBoth("mail");
  const missing = undefined as unknown as string;
  const calls = [
    () => client.keys.remove(missing),
    () => client.keys.pause(missing),
    () => client.deleteMany({ concurrencyKey: missing, status: "pending" }),
    () => client.previewMany("cancel", { concurrencyKey: missing, type: "mail" }),
    () => Array.fromAsync(client.schedules.list({ owner: missing })),
  ];

  for (const call of calls) await expect(call()).rejects.toMatchObject({ code: "invalid_field" });
});

test("tenants whose names are alike are removed one by one", async () => {
  const names = ["acme", "acme2", "Acme", "my acme", "acme:eu", "acme*"];
  await work({
    sync: async (_, ctx) =>
      (await ctx.submit("push", null, { concurrencyKey: "crm", ...LATER })).id,
  });
  await resultsOf(
    await Promise.all(
      names.map((concurrencyKey) => client.submit("sync", null, { concurrencyKey })),
    ),
  );

  for (const name of names)
    expect(await client.keys.remove(name)).toEqual({ tasks: 2, schedules: 0 });
});

test("a tenant is removed while its workflow waits for a child", async () => {
  await work({
    order: workflow((_, ctx) => ctx.invoke("pack", null, { concurrencyKey: "warehouse" })),
  });
  await submitForBoth("order");
  await waitFor("both have a child", async () => (await tasksOf("warehouse")).length === 2);

  await client.keys.remove("acme");

  const [order] = await tasksOf("bolt");
  expect(await tasksOf("warehouse")).toMatchObject([{ parent: order?.id, status: "pending" }]);
});

test("a dispatcher without a tenant keeps its other children when one tenant is removed", async () => {
  await work({
    nightly: workflow(async (_, ctx) => {
      for (const key of TENANTS) await ctx.submit("report", key, { key, concurrencyKey: key });
      await ctx.waitForChildren();
    }),
    report: echo,
  });
  const dispatcher = await client.submit("nightly", null);
  await dispatcher.result();

  expect(await client.keys.remove("acme")).toMatchObject({ tasks: 1 });

  expect(await tasksOf("bolt")).toHaveLength(1);
  expect((await client.get(dispatcher.id)).status).toBe("completed");
});

test("the alert of a scheduled task is removed with its tenant", async () => {
  await work({ bill: fail, alert: echo });
  for (const key of TENANTS) {
    await client.schedules.put(`bill:${key}`, {
      cron: "@yearly",
      task: { type: "bill", data: key, concurrencyKey: key, onDead: "alert" },
    });
    await client.schedules.run(`bill:${key}`);
  }
  const alerts = () => Array.fromAsync(client.list({ type: "alert", status: "completed" }));
  await waitFor("both alerts have run", async () => (await alerts()).length === 2);

  expect(await client.keys.remove("acme")).toEqual({ tasks: 2, schedules: 1 });

  expect(await alerts()).toMatchObject([{ data: { concurrencyKey: "bolt" } }]);
});

test("a tenant that signs up again after its removal starts afresh", async () => {
  await work({ welcome: echo });
  const options = { concurrencyKey: "acme", uniqueKey: "acme:welcome" };
  await client.keys.pause("acme");
  await client.submit("welcome", "first", options);
  await client.keys.remove("acme");

  expect(await (await client.submit("welcome", "second", options)).result()).toBe("second");
});

test("a paused tenant's tasks stay out of the other's batches", async () => {
  await client.keys.pause("acme");
  const [, own] = await submitForBoth("embed");

  await work({
    embed: {
      batch: { size: 2 },
      handler: (tasks: readonly unknown[]) => tasks.map(() => tasks.length),
    },
  });

  expect(await own?.result()).toBe(1);
});

test("a batch's error about one tenant is not stored in the other's task", async () => {
  const handles = await submitForBoth("mail", { maxAttempts: 1 });
  const handler = () => Promise.reject(new Error("ada@acme is unknown"));

  await work({ mail: { batch: { size: 2, waitMs: 10_000 }, handler } });

  const other = await client.wait(handles[1]?.id ?? "");
  expect(other.status).toBe("dead");
  expect(JSON.stringify(other)).not.toContain("acme");
});

test("a dead task of an ordered key holds up only its own tenant", async () => {
  await client.queues.limit("ledger", { perKey: { ordered: true } });
  await work({ post: (one, ctx) => (one.data === "acme" ? fail : echo)(one, ctx) });
  await submitForBoth("post", { queue: "ledger" });

  const [held, free] = await submitForBoth("post", { queue: "ledger" });

  expect(await free?.result()).toBe("bolt");
  expect((await client.get(held?.id ?? "")).attempts).toBe(0);
});

test("handlers that share a connection stream only their own output", async () => {
  const listeners = new Set<() => void>();
  const connection = setInterval(() => listeners.forEach((listener) => listener()), 5);
  await work({
    chat: workflow(({ data }, ctx) =>
      ctx.step("answer", async () => {
        const { promise, resolve } = Promise.withResolvers<void>();
        const listener = () => {
          ctx.stream(data);
          resolve();
        };
        listeners.add(listener);
        await promise;
        listeners.delete(listener);
        await setImmediate();
      }),
    ),
  });
  const handles = await submitForBoth("chat");
  await resultsOf(handles).finally(() => clearInterval(connection));

  for (const [at, { id }] of handles.entries()) {
    const items = await Array.fromAsync(client.stream(id));
    expect(items.flatMap((item) => (item.type === "chunk" ? item.chunk : []))).toEqual([
      TENANTS[at],
    ]);
  }
});

test("a tenant is not removed while another's workflow waits for a child that they share", async () => {
  const shared = { concurrencyKey: "cdn", uniqueKey: "logo" };
  await work({ site: workflow((_, ctx) => ctx.invoke("render", null, shared)) });
  const handles = [];
  for (const concurrencyKey of TENANTS) {
    const handle = await client.submit("site", null, { concurrencyKey });
    await waitFor(
      "it has a child",
      async () => (await client.get(handle.id)).children?.total === 1,
    );
    handles.push(handle);
  }

  await expect(client.keys.remove("acme")).rejects.toMatchObject({ code: "not_deletable" });

  await work({ render: () => "logo" });
  expect(await resultsOf(handles)).toEqual(["logo", "logo"]);
  expect(await client.keys.remove("acme")).toMatchObject({ tasks: 2 });
});

test("two applications each run their own child of the same type", async () => {
  const queues = ["shop", "blog"];
  for (const queue of queues) {
    const tasks = defineTasks({ resize: task({ queue }), [queue]: task({ queue }) });
    await work(
      { resize: () => queue, [queue]: workflow((_, ctx) => ctx.invoke("resize", null)) },
      { tasks },
    );
  }

  const handles = await Promise.all(queues.map((queue) => client.submit(queue, null)));

  expect(await resultsOf(handles)).toEqual(queues);
});
