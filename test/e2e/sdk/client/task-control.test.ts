// Debouncing, keys, edits, deletion and retention on a real mesh with encryption and an external worker.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { ulid } from "ulid";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { TaskAction } from "../../../../src/gen/mesh/v1/task_selection.js";
import {
  type Client,
  connect,
  defineTasks,
  task as defineTask,
} from "../../../../src/sdk/client/index.js";
import { createWorker, type Worker } from "../../../../src/sdk/worker/index.js";
import { updateKeyFile, newKey } from "../../../../src/security/encryption/key-file.js";
import { COMPACTING } from "../../../support/compacting.js";
import { callMesh } from "../../../support/mesh-calls.js";
import { submission } from "../../../support/queue-fixtures.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";

const HOUR_MS = 3_600_000;
const LARGE_DATA = "x".repeat(2_000);
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
const indexedVersions = new Map<string, number>();
const gates = new Map<unknown, () => void>();
let mesh: TestMesh;
let client: Client;
let worker: Worker;

beforeAll(async () => {
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  mesh = await startMesh({ raft: COMPACTING, encryption: { keysFile } });
  const nodes = ["n1", "n2", "n3"].map((id) => mesh.addressOf(id));
  client = await connect({ nodes, timeoutMs: 60_000 });
  worker = createWorker({
    nodes,
    stopOnSignals: false,
    stopGraceMs: 0,
    // An expired lease would abort the handlers that these tests keep running.
    leaseMs: 30_000,
    log: () => undefined,
    handlers: {
      echo: ({ data, priority }) => ({ data, priority }),
      other: () => "other",
      gated: ({ data }) => new Promise((resolve) => gates.set(data, () => resolve(data))),
      slowToStop: ({ data }, { signal }) =>
        new Promise((resolve) =>
          signal.addEventListener("abort", () => gates.set(data, () => resolve(data))),
        ),
      failing: async ({ data }, ctx) => {
        if (data === "fine") return;
        if (Number(data) > 0)
          await ctx.submit("failing", Number(data) - 1, { queue: "family", maxAttempts: 1 });
        await ctx.waitForChildren();
        throw new Error("failed");
      },
      slowStep: ({ data }, ctx) =>
        ctx
          .step("write", () => new Promise<void>((resolve) => gates.set(data, resolve)), {
            timeoutMs: 1,
            maxAttempts: 1,
          })
          .catch(() => void gates.set(`${String(data)} timed out`, () => undefined)),
      woken: ({ data }, ctx) => ctx.waitForEvent("go").then(() => data),
      declined: (_, ctx) => ctx.step("charge", () => Promise.reject(new Error("declined"))),
      asleep: (_, ctx) => ctx.waitForEvent("go"),
      index: ({ data }) => {
        const { document, version } = data as { document: string; version: number };
        indexedVersions.set(document, version);
      },
    },
  });
  await worker.start();
});
afterAll(async () => {
  await worker.stop();
  await client.close();
  await mesh.close();
  rmSync(folder, { recursive: true });
});

const waitForStart = (data: unknown) => vi.waitUntil(() => gates.get(data));
const waitForRemoval = (id: string) =>
  vi.waitFor(() => expect(client.get(id)).rejects.toMatchObject({ code: "not_found" }), {
    interval: 200,
  });

describe("debounce", () => {
  test("runs once with the latest data, even if the task was already pending", async () => {
    await client.queues.pause("busy");
    const options = { queue: "busy", debounce: { key: "k", delayMs: 0 } };
    const first = await client.submit("echo", 1, options);
    const second = await client.submit("echo", LARGE_DATA, options);
    await client.queues.resume("busy");

    expect(second).toMatchObject({ id: first.id, created: false, differs: [] });
    expect(await first.result()).toMatchObject({ data: LARGE_DATA });
  });

  test("holds the follow-up until a handler that has timed out returns", async () => {
    const options = { debounce: { key: "slow", delayMs: 0 }, timeoutMs: 1_000, maxAttempts: 1 };
    const first = await client.submit("slowToStop", "timed out", options);
    const finishFirst = await waitForStart("timed out");
    const followUp = await client.submit("slowToStop", "next", options);
    await (await client.submit("echo", 1)).result();

    expect(await client.get(first.id)).toMatchObject({ status: "running" });
    expect(await client.get(followUp.id)).toMatchObject({ status: "scheduled" });
    finishFirst();
    (await waitForStart("next"))();
  });

  test("holds the follow-up until a cancelled handler returns, even under a new leader", async () => {
    const options = { debounce: { key: "cancelled", delayMs: 0 } };
    const first = await client.submit("gated", "cancelled", options);
    const finishFirst = await waitForStart("cancelled");
    const followUp = await client.submit("gated", "after cancel", options);
    const expectHeld = async (bystander: string): Promise<void> => {
      await client.submit("gated", bystander, { debounce: { key: bystander, delayMs: 0 } });
      (await waitForStart(bystander))();
      expect(await client.get(followUp.id)).toMatchObject({ fence: null });
    };

    await client.cancel(first.id);
    await expectHeld("same leader");
    const leader = await mesh.leader();
    await mesh.http.expectOk("POST", "/cluster/transfer", {});
    await vi.waitUntil(async () => (await mesh.leader()) !== leader);
    await expectHeld("new leader");
    finishFirst();
    (await waitForStart("after cancel"))();
  });

  test("rejects an edit of the data that a follow-up would overwrite", async () => {
    const options = { debounce: { key: "edited", delayMs: 0 } };
    const { id } = await client.submit("asleep", 1, options);
    await expect.poll(() => client.get(id)).toMatchObject({ status: "scheduled" });
    await client.submit("asleep", 2, options);

    await expect(client.edit(id, { data: 3 })).rejects.toMatchObject({
      code: "not_editable",
      field: "data",
    });
  });

  test("does not retry old data after newer data has completed", async () => {
    const options = { queue: "stale", debounce: { key: "k", delayMs: 0 }, maxAttempts: 1 };
    const old = await client.submit("failing", 0, options);
    await expect(old.result()).rejects.toThrow("failed");
    await (await client.submit("failing", "fine", options)).result();

    await expect(client.retry(old.id)).rejects.toMatchObject({
      code: "not_retryable",
      field: "debounce",
    });
    expect(await client.retryMany({ queue: "stale" })).toBe(0);
  });

  test("runs one follow-up after a running task", async () => {
    const options = { debounce: { key: "follow", delayMs: 0 } };
    const first = await client.submit("gated", "v1", options);
    const finishFirst = await waitForStart("v1");
    const followUp = await client.submit("gated", "v2", options);
    await client.submit("gated", "v3", options);
    expect(await client.find({ debounceKey: "follow" })).toMatchObject({
      id: followUp.id,
      status: "scheduled",
      data: "v3",
      waitsFor: [first.id],
    });

    finishFirst();
    (await waitForStart("v3"))();

    expect(await followUp.result()).toBe("v3");
    expect(gates.has("v2")).toBe(false);
  });

  test.each([
    ["debounce.maxDelayMs", { debounce: { key: "k", delayMs: 5, maxDelayMs: 4 } }],
    ["debounce.delayMs", { debounce: { key: "k" } }],
    ["uniqueKey", { debounce: { key: "k", delayMs: 5 }, uniqueKey: "k" }],
    ["delayMs", { debounce: { key: "k", delayMs: 5 }, delayMs: 5 }],
    ["retention.deadMs", { retention: { deadMs: -1 } }],
    ["keyScope", { keyScope: "tenant" }],
  ])("rejects an invalid %s", async (field, options) => {
    const { status, body } = await mesh.http.call("POST", "/tasks", { type: "echo", ...options });
    expect(status).toBe(422);
    expect(JSON.stringify(body)).toContain(`"field":"${field}"`);
  });
});

test("a suspended task that wakes after an edit gets the new data", async () => {
  const task = await client.submit("woken", "before edit");
  await expect.poll(() => client.get(task.id)).toMatchObject({ status: "scheduled" });
  await client.edit(task.id, { data: "after edit" });
  await client.sendEvent(task.id, "go");

  expect(await task.result()).toBe("after edit");
});

test.each([
  ["no key", {}],
  ["a unique key", { uniqueKey: "resent" }],
  ["an idempotency key", { idempotencyKey: "resent" }],
  ["a debounce key", { debounce: { key: "resent", delayMs: 0 } }],
])("a resend with %s succeeds without recreating its deleted task", async (_, keys) => {
  const id = ulid();
  const items = [submission({ id, type: "echo", ...keys })];
  await callMesh(mesh, "submitTasks", { items, resend: false });
  await client.wait(id);
  await client.delete(id);

  const { results } = await callMesh(mesh, "submitTasks", { items, resend: true });

  expect(results[0]?.outcome?.value).toMatchObject({ created: false, task: { id } });
  await expect(client.get(id)).rejects.toMatchObject({ code: "not_found" });
});

describe("keys", () => {
  test("stay held by a step that has timed out", async () => {
    await mesh.http.expectOk("PUT", "/queues/slowStep", { perKey: { ordered: true } });
    const options = { queue: "slowStep", concurrencyKey: "k" };
    const first = await client.submit("slowStep", "step", options);
    const next = await client.submit("echo", 1, options);
    await waitForStart("step timed out");
    await (await client.submit("echo", 1)).result();

    expect(await client.get(first.id)).toMatchObject({ status: "running" });
    (await waitForStart("step"))();
    await next.result();
  });

  test.each([false, true])(
    "record the idempotency key of a duplicate (atomic: %s)",
    async (atomic) => {
      const uniqueKey = `holder ${atomic}`;
      const options = { uniqueKey, idempotencyKey: uniqueKey };
      const { id } = await client.submit("echo", 1, { uniqueKey, delayMs: HOUR_MS });
      await callMesh(mesh, "submitTasks", {
        items: [submission({ type: "echo", ...options })],
        resend: false,
        atomic,
      });
      await client.cancel(id);

      expect(await client.submit("echo", 1, options)).toMatchObject({ id, created: false });
    },
  );

  test("find a task even after it has finished, and select it for cancellation", async () => {
    const done = await client.submit("echo", 1, {
      uniqueKey: "order 1",
      idempotencyKey: "request 1",
    });
    await done.result();
    const waiting = await client.submit("echo", 2, { uniqueKey: "order 1", delayMs: HOUR_MS });

    const page = await mesh.http.expectOk("GET", "/tasks?uniqueKey=order%201");
    expect(page).toMatchObject({ tasks: [{ id: waiting.id }, { id: done.id }], searched: 2 });
    expect(await client.find({ idempotencyKey: "request 1" })).toMatchObject({ id: done.id });
    expect(await client.find({ uniqueKey: "order 2" })).toBeUndefined();
    expect(await client.cancelMany({ uniqueKey: "order 1" })).toBe(1);
    expect(
      await client.retryMany({ uniqueKey: "order 1", status: "cancelled" }, { dryRun: true }),
    ).toBe(1);
  });

  test.each(["uniqueKey", "idempotencyKey"])("belong to their type: %s", async (key) => {
    const options = { [key]: "order-17", delayMs: HOUR_MS };
    const [charge, receipt] = await Promise.all([
      client.submit("echo", 1, options),
      client.submit("other", 1, options),
    ]);

    await expect(client.submit("echo", 1, { [key]: "" })).rejects.toMatchObject({ field: key });
    expect([charge.created, receipt.created]).toEqual([true, true]);
    expect(await mesh.http.submit({ type: "echo", data: 2, ...options })).toMatchObject({
      id: charge.id,
      keyScope: "type",
      differs: ["data"],
    });
    expect(await client.find({ [key]: "order-17", type: "other" })).toMatchObject({
      id: receipt.id,
    });
    expect(await client.cancelMany({ [key]: "order-17" })).toBe(2);
  });

  // Earlier releases stored every key in that scope.
  test.each(["uniqueKey", "idempotencyKey"])(
    "match a task of their type in the scope of the mesh: %s",
    async (key) => {
      const options = { [key]: "photo", delayMs: HOUR_MS };
      const thumb = await client.submit("echo", 1, { ...options, keyScope: "mesh" });

      expect(await client.get(thumb.id)).toMatchObject({ keyScope: "mesh" });
      expect(await client.submit("other", 1, { ...options, keyScope: "mesh" })).toMatchObject({
        id: thumb.id,
        differs: ["type"],
      });
      expect(await client.submit("echo", 1, options)).toMatchObject({ id: thumb.id });
      const batch = await client.submitMany([{ type: "echo", data: 1, ...options }], {
        atomic: true,
      });
      expect(batch).toMatchObject([{ handle: { id: thumb.id } }]);
      expect(await client.submit("other", 1, options)).toMatchObject({ created: true });
    },
  );

  test("have the scope of a schedule with the same key", async () => {
    const [cron, uniqueKey] = ["0 0 1 1 *", "sync"];
    await client.schedules.put("sync", {
      cron,
      task: { type: "gated", uniqueKey, keyScope: "mesh" },
    });
    await client.schedules.put("sync", { cron, task: { type: "gated", uniqueKey } });

    const manual = await client.submit("gated", "sync", { uniqueKey, delayMs: HOUR_MS });

    expect(await client.schedules.run("sync")).toMatchObject({ id: manual.id });
    await client.schedules.delete("sync");
  });

  test("find a task whose type has never had a worker", async () => {
    const definer = await connect({
      nodes: mesh.addressOf("n2"),
      tasks: defineTasks({ later: defineTask() }),
    });
    onTestFinished(() => definer.close());
    const { id } = await definer.submit("later", 1, { idempotencyKey: "early", delayMs: HOUR_MS });

    expect(await client.find({ idempotencyKey: "early" })).toMatchObject({ id });
  });

  test("must have a value in a bulk action, which would otherwise select every task", async () => {
    await expect(client.cancelMany({ uniqueKey: undefined })).rejects.toMatchObject({
      field: "uniqueKey",
    });
    expect(await client.deleteMany({ ids: [] })).toBe(0);
    await expect(client.deleteMany({})).rejects.toMatchObject({ field: "filter" });
  });
});

test("an empty list selects nothing, and every task needs all: true", async () => {
  const { id } = await client.submit("echo", 1, { delayMs: HOUR_MS });
  const collect = async (items: AsyncIterable<unknown>) => {
    const all = [];
    for await (const item of items) all.push(item);
    return all;
  };
  const post = (path: string, body: object) => mesh.http.call("POST", path, body);

  expect(await collect(client.watch({ ids: [] }))).toEqual([]);
  expect(await collect(client.list({ queue: [] }))).toEqual([]);
  expect(await client.find({ type: [] })).toBeUndefined();
  expect(await client.cancelMany({ status: "scheduled", queue: [] })).toBe(0);
  expect(await client.previewMany("cancel", { type: [] })).toMatchObject({ ids: [] });
  for (const selection of [{ ids: [] }, { filter: { queue: [] } }])
    expect(await post("/tasks/actions", { action: "cancel", ...selection })).toMatchObject({
      body: { count: 0 },
    });
  expect(await post("/dead-letters/retry", { ids: [] })).toMatchObject({ body: { retried: 0 } });
  expect(() => client.watch({ queue: "" })).toThrow("queue is empty");
  expect(await post("/tasks/actions", { action: "cancel", filter: {} })).toMatchObject({
    status: 422,
    body: { detail: expect.stringContaining("all: true") as unknown },
  });
  const everything = { action: TaskAction.CANCEL, filter: undefined, limit: 0, cursor: "" };
  await expect(callMesh(mesh, "changeTasks", everything)).rejects.toThrow("all: true");
  expect(await client.get(id)).toMatchObject({ status: "scheduled" });

  expect(await client.cancelMany({ all: true })).toBeGreaterThan(0);
  expect(await client.get(id)).toMatchObject({ status: "cancelled" });
});

test("a bulk action matches only whole words and addresses", async () => {
  const address = "ada@example.com";
  const hers = [
    address,
    `Ada <${address.toUpperCase()}>`,
    `Write to ${address}.`,
    `Dear\n${address}\n`,
    `'${address}'`,
    `请联系${address}谢谢`,
    `${LARGE_DATA} n${address} ${address}`,
  ];
  const others = [
    `n${address}`,
    `${address}.au`,
    `x.${address}`,
    `o'${address}`,
    `x+${address}`,
    `é${address}`,
    `${address}-mail.org`,
    `${address}é`,
  ];
  const submit = (to: string) => client.submit("echo", { to }, { delayMs: HOUR_MS });
  const [herTasks = []] = await Promise.all(
    [hers, others].map((list) => Promise.all(list.map(submit))),
  );

  const { ids } = await client.previewMany("cancel", { text: address });

  expect(ids.toSorted()).toEqual(herTasks.map(({ id }) => id).toSorted());
  expect(await client.cancelMany({ text: address })).toBe(hers.length);
  expect(await client.deleteMany({ text: address })).toBe(hers.length);
});

test.each([undefined, "first"])(
  "an event with the ID %s is rejected if its value differs from the stored one",
  async (eventId) => {
    const { id } = await client.submit("echo", 1, { delayMs: HOUR_MS });
    const send = (value: unknown) => client.sendEvent(id, "approval", value, { eventId });
    if (eventId !== undefined) await client.sendEvent(id, "approval", 0, { eventId: "earlier" });

    expect(await send({ by: "ada", approved: false })).toEqual({ created: true });
    await expect(send({ by: "ada", approved: true })).rejects.toMatchObject({ code: "key_reused" });
    expect(await send({ approved: false, by: "ada" })).toEqual({ created: false });
  },
);

describe("an edit", () => {
  test("reaches the handler of a delayed task", async () => {
    const { id } = await client.submit("echo", LARGE_DATA, { delayMs: HOUR_MS });
    const { body } = await mesh.http.call("PATCH", `/tasks/${id}`, {
      data: null,
      priority: "high",
      delayMs: 0,
    });

    expect(body).toMatchObject({ data: null, priority: 8, status: "pending" });
    expect((await client.wait(id)).result).toEqual({ data: null, priority: 8 });
    await expect(client.edit(id, { priority: 1 })).rejects.toMatchObject({ code: "already_ended" });
  });

  test("reorders and postpones tasks that wait for a slot", async () => {
    await client.queues.limit("single", { concurrency: 1 });
    const submit = (data: string) => client.submit("gated", data, { queue: "single" });
    const running = await submit("running");
    const finishRunning = await waitForStart("running");
    const [postponed, second, third] = [
      await submit("postponed"),
      await submit("second"),
      await submit("third"),
    ];

    await client.edit(postponed.id, { delayMs: HOUR_MS });
    await client.edit(third.id, { priority: 9, data: "urgent" });
    expect((await mesh.http.call("PATCH", `/tasks/${running.id}`, { data: 1 })).status).toBe(409);
    finishRunning();
    const finishUrgent = await waitForStart("urgent");
    expect(gates.has("second")).toBe(false);
    finishUrgent();
    (await waitForStart("second"))();

    await second.result();
    expect(await client.get(postponed.id)).toMatchObject({ status: "scheduled" });
  });

  test("cannot move the start past the deadline", async () => {
    const { id } = await client.submit("echo", 1, { delayMs: HOUR_MS, deadlineMs: 2 * HOUR_MS });
    await expect(client.edit(id, { delayMs: 3 * HOUR_MS })).rejects.toMatchObject({
      code: "invalid_field",
      field: "delayMs",
    });
    await client.cancel(id);
  });

  test("cannot move the wake-up of a suspended task", async () => {
    const { id } = await client.submit("asleep", null);
    await vi.waitUntil(async () => (await client.get(id)).suspension);
    await expect(client.edit(id, { delayMs: 0 })).rejects.toMatchObject({ code: "not_editable" });
    await expect(client.edit(id, {})).rejects.toMatchObject({ code: "invalid_field" });
    expect(await client.edit(id, { priority: 1 })).toMatchObject({
      priority: 1,
      suspension: { events: ["go"] },
    });
  });
});

test(
  "a finished task can be deleted once no other task needs it",
  { timeout: 60_000 },
  async () => {
    const first = await client.submit("echo", LARGE_DATA, { queue: "erased", uniqueKey: "person" });
    await first.result();
    const dependent = await client.submit("echo", 2, {
      queue: "erased",
      after: [first.id],
      delayMs: HOUR_MS,
    });
    for (const { id } of [first, dependent]) {
      await expect(client.delete(id)).rejects.toMatchObject({ code: "not_deletable" });
    }

    await client.cancel(dependent.id);
    await client.delete(dependent.id);

    expect(await client.deleteMany({ queue: "erased" })).toBe(1);
    expect(await client.find({ uniqueKey: "person" })).toBeUndefined();
    await expect(client.delete(first.id)).rejects.toMatchObject({ code: "not_found" });
  },
);

test.for([undefined, 1])(
  "a bulk deletion also removes the held tasks that it releases (page size %s)",
  { timeout: 60_000 },
  async (limit) => {
    const root = await client.submit("failing", 2, { queue: "family", maxAttempts: 1 });
    await expect(root.result()).rejects.toThrow("failed");

    let cursor: unknown;
    do {
      const request = { action: "delete", filter: { queue: "family" }, limit, cursor };
      const { status, body } = await mesh.http.call("POST", "/tasks/actions", request);
      expect(status).toBe(200);
      cursor = (body as { nextCursor: unknown }).nextCursor;
    } while (cursor !== null);

    expect(await client.deleteMany({ queue: "family" }, { dryRun: true })).toBe(0);
  },
);

test(
  "task and queue retention removes tasks after their results were read",
  { timeout: 60_000 },
  async () => {
    await client.queues.limit("brief", { retention: { completedMs: 0 } });
    await client.queues.limit("counted", { retention: { completedCount: 1 } });
    expect((await client.queues.limit("counted", { weight: 2 })).retention).toMatchObject({
      completedCount: 1,
    });
    const run = async (options: object) => {
      const handle = await client.submit("echo", 1, options);
      expect(await handle.result()).toMatchObject({ data: 1 });
      return handle.id;
    };
    const overriding = await run({ queue: "brief", retention: { completedMs: HOUR_MS } });
    const older = await run({ queue: "counted" });
    const expiring = [
      older,
      await run({ queue: "brief" }),
      await run({ retention: { completedMs: 0 } }),
    ];
    const newest = await run({ queue: "counted" });

    for (const id of expiring) await waitForRemoval(id);

    for (const id of [overriding, newest]) expect((await client.get(id)).status).toBe("completed");
    const { retention, weight } = await client.queues.limit("counted", { retention: null });
    expect({ retention, weight }).toEqual({ retention: undefined, weight: 2 });
    const cleared = { retention: null, weight: null };
    expect(await mesh.http.expectOk("PUT", "/queues/counted", cleared)).toMatchObject({
      weight: 1,
    });
  },
);

test(
  "debounce keeps the last update after the leader is killed and Redis is wiped",
  { timeout: 120_000 },
  async () => {
    const documents = Array.from({ length: 20 }, (_, index) => `document ${index}`);
    const update = (document: string, version: number) =>
      vi.waitFor(
        () =>
          client.submit(
            "index",
            { document, version },
            { debounce: { key: document, delayMs: 20, maxDelayMs: 60 } },
          ),
        { timeout: 60_000 },
      );
    for (let version = 1; version <= 20; version += 1) {
      const updates = Promise.all(documents.map((document) => update(document, version)));
      if (version === 8) mesh.kill(await mesh.leader());
      if (version === 16) await mesh.wipeRedis();
      await updates;
    }

    await vi.waitFor(() => expect([...indexedVersions.values()]).toEqual(documents.map(() => 20)), {
      timeout: 60_000,
    });
    expect(await mesh.http.expectOk("POST", "/cluster/verify")).toMatchObject({ consistent: true });
  },
);

test("a failed step is listed, and a retry from it adds to its tries", async () => {
  await expect.poll(() => mesh.http.supportsVersion(5)).toBe(true);
  const { id } = await mesh.http.submit({ type: "declined", maxAttempts: 1 });
  await mesh.http.waitUntilFinished(id);
  const failures = [{ name: "charge", error: "Error: declined" }];
  expect(await mesh.http.expectOk("GET", `/tasks/${id}/steps`)).toMatchObject({ failures });
  await expect(client.retry(id, { fromStep: "ship" })).rejects.toThrow('has no step "ship"');
  await mesh.http.expectOk("POST", `/tasks/${id}/retry?fromStep=charge`);
  await mesh.http.waitUntilFinished(id);
  expect(await client.stepFailures(id)).toMatchObject([...failures, ...failures]);
});

test("over gRPC, a limit that is 0 or absent stays", async () => {
  await client.queues.limit("partial", { concurrency: 5, perKey: { ordered: true } });
  const limit = (weight: number) =>
    callMesh(mesh, "limitQueue", {
      name: "partial",
      limits: { concurrency: 0, rate: undefined, weight },
    });

  await limit(3);

  expect(await client.queues.get("partial")).toMatchObject({
    concurrency: 5,
    weight: 3,
    perKey: { ordered: true },
  });
  await expect(limit(0)).rejects.toMatchObject({ field: "limits" });
});
