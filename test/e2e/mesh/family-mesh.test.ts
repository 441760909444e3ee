// Dependents, descendants and their results on a real node, over HTTP and gRPC.
import { existsSync } from "node:fs";
import { credentials, Metadata } from "@grpc/grpc-js";
import { createWorker, type Handler, type Worker } from "taskmesh/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { TaskResultsJson } from "../../../src/contract/resources/task.js";
import {
  type SubmitTaskRequest,
  TaskServiceClient,
} from "../../../src/gen/mesh/v1/task_service.js";
import type { RaftNode } from "../../../src/raft/index.js";
import { withTokenHeader } from "../../../src/security/access/token-header.js";
import { MeshHttp, type TaskView } from "../../support/mesh-http.js";
import { submission } from "../../support/queue-fixtures.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const DELAYED_TASK = { type: "process", delayMs: 3_600_000 };

let tokens: TestTokens;
let mesh: TestMesh;
let mailToken: string;
let mailHttp: MeshHttp;
let readerHttp: MeshHttp;
let worker: Worker;
let mailWorker: Worker;
let isBankUp = false;
const completedOrders: unknown[] = [];
const albumEvents: unknown[] = [];

/** Submits a child with a unique key, and is replayed after its wait. */
const share: Handler = async ({ data }, ctx) => {
  await ctx.submit("photo", "again", {
    uniqueKey: data as string,
    queue: "mail",
    keyScope: "mesh",
  });
  const { total, cancelled } = await ctx.waitForChildren();
  await ctx.sleep("replay", 1);
  return { total, cancelled };
};

beforeAll(async () => {
  tokens = new TestTokens();
  mailToken = tokens.add("mail", "operate:mail");
  const readToken = tokens.add("reader", "read");
  mesh = await startMesh({
    nodes: 1,
    access: { hidePayloads: true },
    raft: { keepEntries: 0, segmentBytes: 65_536 },
    tokens,
    worker: { leaseMs: 30_000 },
    gateway: { retryForMs: 20_000 },
  });
  const httpAs = (token: string): MeshHttp =>
    new MeshHttp(
      mesh.http.url,
      withTokenHeader(fetch, () => Promise.resolve(token)),
    );
  [mailHttp, readerHttp] = [httpAs(mailToken), httpAs(readToken)];
  worker = createWorker({
    nodes: mesh.addressOf("n1"),
    token: tokens.admin,
    stopOnSignals: false,
    log: () => undefined,
    handlers: {
      order: ({ data }) => {
        if (!isBankUp) throw new Error("the bank is down");
        completedOrders.push(data);
      },
      photo: ({ data }) => void albumEvents.push(data),
      album: async ({ data }, ctx) => {
        const { name, queue } = data as { name: string; queue: string };
        await Promise.all([1, 2].map(() => ctx.submit("photo", name, { queue, delayMs: 200 })));
        await ctx.waitForChildren();
        albumEvents.push(`end ${name}`);
      },
      flood: async (_task, ctx) => {
        const options = { queue: "flood" };
        await Promise.all(Array.from({ length: 1_500 }, () => ctx.submit("noop", {}, options)));
        return (await ctx.waitForChildren()).completed;
      },
      noop: () => undefined,
      // Each attempt submits its own list, as after a deploy. All but the last one fail.
      shifting: async ({ data, attempt }, ctx) => {
        const lists = data as string[][];
        const ids: string[] = [];
        for (const name of lists[attempt - 1] ?? []) ids.push((await ctx.submit("noop", name)).id);
        if (attempt < lists.length) throw new Error("failed");
        return ids;
      },
      share,
      page: async ({ data, queue }, ctx) => {
        const remaining = data as number;
        if (remaining > 1) await ctx.submit("page", remaining - 1, { queue });
        return remaining;
      },
      crawl: async ({ data, queue }, ctx) => {
        const rounds: unknown[] = [];
        for (const pages of data as number[]) {
          await ctx.submit("page", pages, { queue });
          const all = await ctx.waitForChildren({ descendants: true });
          let sum = 0;
          for await (const { result } of all.results()) sum += result as number;
          rounds.push({ total: all.total, sum });
        }
        await ctx.sleep("replay", 1);
        return rounds;
      },
    },
  });
  mailWorker = createWorker({
    nodes: mesh.addressOf("n1"),
    token: mailToken,
    queues: ["mail"],
    stopOnSignals: false,
    log: () => undefined,
    handlers: { shareScoped: share },
  });
  await Promise.all([worker.start(), mailWorker.start()]);
});

afterAll(async () => {
  await Promise.all([worker.stop(), mailWorker.stop()]);
  await mesh.close();
  tokens.remove();
});

function submitAll(items: Partial<SubmitTaskRequest>[], token?: string): Promise<string[]> {
  const client = new TaskServiceClient(mesh.addressOf("n1"), credentials.createInsecure());
  const metadata = new Metadata();
  metadata.set("authorization", `Bearer ${token ?? tokens.admin}`);
  return new Promise((resolve, reject) => {
    client.submitTasks(
      { items: items.map(submission), resend: false },
      metadata,
      (error, response) => {
        client.close();
        if (error !== null) reject(error);
        else
          resolve(
            response.results.flatMap(({ outcome }) =>
              outcome?.$case === "submitted" ? (outcome.value.task?.id ?? []) : [],
            ),
          );
      },
    );
  });
}

const readTask = (id: string): Promise<TaskView> =>
  mesh.http.expectOk("GET", `/tasks/${id}?consistency=linearizable`);
const resultsOf = (
  id: string,
  query: string,
  http: MeshHttp = mesh.http,
): Promise<TaskResultsJson> =>
  waitFor("the results can be read", () =>
    http.expectOk<TaskResultsJson>("GET", `/tasks/${id}/results?${query}`),
  );

test.each([false, true])(
  "one call retries, in order, the tasks that a failure cancelled (one of them already retried: %s)",
  async (isShipRetried) => {
    isBankUp = false;
    completedOrders.length = 0;
    const submitOrder = async (data: string, after: string[]): Promise<string> =>
      (await mesh.http.submit({ type: "order", data, after, maxAttempts: 1 })).id;
    const pay = await submitOrder("pay", []);
    const ship = await submitOrder("ship", [pay]);
    const notify = await submitOrder("notify", [ship]);
    const other = await submitOrder("other", [await submitOrder("other payment", [])]);
    await Promise.all([notify, other].map((id) => mesh.http.waitUntilFinished(id)));
    isBankUp = true;
    if (isShipRetried) await mesh.http.expectOk("POST", `/tasks/${ship}/retry`);

    await mesh.http.expectOk("POST", `/tasks/${pay}/retry?dependents=true`);

    expect(await mesh.http.waitUntilFinished(notify)).toMatchObject({ status: "completed" });
    expect([...new Set(completedOrders)]).toEqual(["pay", "ship", "notify"]);
    expect(await readTask(other)).toMatchObject({ status: "cancelled" });
    expect((await mesh.http.call("POST", `/tasks/${pay}/retry?dependents=true`)).status).toBe(409);
  },
);

test("a result that the last snapshot omitted survives a wipe once a task depends on it", async () => {
  const { id } = await mesh.http.submit({ type: "process", data: "x".repeat(600) });
  const { result, fence } = await mesh.http.waitUntilFinished(id);
  const raft = mesh.nodes.get("n1")?.raft as RaftNode | undefined;
  await waitFor("a snapshot has replaced the start of the log", async () => {
    await mesh.http.submit({ ...DELAYED_TASK, data: "x".repeat(70_000) });
    await raft?.takeSnapshot();
    return (
      (raft?.snapshotIndex ?? 0) > (fence ?? 0) &&
      !existsSync(`${mesh.config.nodes.dataDir}/nodes/n1/log-000000000001`)
    );
  });
  const waiting = await mesh.http.submit({ ...DELAYED_TASK, after: [id] });

  await mesh.wipeRedis();
  await mesh.http.submit(DELAYED_TASK);

  expect((await resultsOf(waiting.id, "of=dependencies")).results).toMatchObject([{ id, result }]);
  expect(await readTask(waiting.id)).toMatchObject({ status: "scheduled" });
});

test("a scoped token neither sees nor changes relatives in other queues", async () => {
  const { id: parent } = await mailHttp.submit({ ...DELAYED_TASK, queue: "mail" });
  const [sameQueueChild = "", otherQueueChild = ""] = await submitAll([
    { parent, queue: "mail" },
    { ...DELAYED_TASK, parent },
  ]);
  const dependent = await mesh.http.submit({ ...DELAYED_TASK, after: [parent] });
  const { result } = await mesh.http.waitUntilFinished(sameQueueChild);

  expect((await resultsOf(parent, "", mailHttp)).results).toMatchObject([
    { id: sameQueueChild, result },
  ]);
  expect((await resultsOf(parent, "", readerHttp)).results[0]).toMatchObject({
    result: "(hidden)",
    payloadHidden: true,
  });
  expect(await submitAll([{ parent: otherQueueChild, queue: "mail" }], mailToken)).toHaveLength(1);
  await mailHttp.expectOk("DELETE", `/tasks/${parent}?descendants=true`);
  await mailHttp.expectOk("POST", `/tasks/${parent}/retry?dependents=true`);

  expect(await readTask(otherQueueChild)).toMatchObject({ status: "scheduled", children: null });
  expect(await readTask(dependent.id)).toMatchObject({ status: "cancelled" });
});

test("lists, pages and cancels more descendants than fit in one entry", async () => {
  const { id: parent } = await mesh.http.submit(DELAYED_TASK);
  const children = await submitAll(
    Array.from({ length: 1_010 }, () => ({ ...DELAYED_TASK, parent })),
  );
  const [first = "", second = ""] = children;
  const grandchildren = await submitAll([
    { ...DELAYED_TASK, parent: first },
    { ...DELAYED_TASK, parent: second },
  ]);
  for (const id of [parent, first]) await mesh.http.expectOk("DELETE", `/tasks/${id}`);

  const cancelled = await mesh.http.expectOk("DELETE", `/tasks/${parent}?descendants=true`);

  expect(cancelled).toMatchObject({ children: { total: 1_010, cancelled: 1_010 } });
  for (const id of grandchildren) expect(await readTask(id)).toMatchObject({ status: "cancelled" });
  expect(await mesh.http.expectOk("GET", `/tasks?parent=${first}`)).toMatchObject({
    tasks: [{ id: grandchildren[0] }],
    searched: 1,
  });
  const page = await resultsOf(parent, "");
  const rest = await resultsOf(parent, `cursor=${page.nextCursor}`);
  expect([...page.results, ...rest.results].map(({ id }) => id)).toEqual(children);
  expect(rest.nextCursor).toBeNull();
  expect(await mesh.contradictions()).toEqual([]);
});

const statusesOf = (ids: string[]): Promise<string[]> =>
  Promise.all(ids.map(async (id) => (await readTask(id)).status));

test("cancels descendants that are submitted late, unless the parent was cancelled without descendants", async () => {
  const [root = "", plain = ""] = await submitAll([DELAYED_TASK, DELAYED_TASK]);
  const [finished = ""] = await submitAll([{ ...DELAYED_TASK, parent: root }]);
  for (const id of [plain, finished]) await mesh.http.expectOk("DELETE", `/tasks/${id}`);
  await mesh.http.expectOk("DELETE", `/tasks/${root}?descendants=true`);

  const lateChildren = await submitAll([
    { parent: root },
    { parent: finished, after: [plain] },
    { parent: finished },
  ]);
  const [survivor = "", grandchild = ""] = await submitAll([
    { parent: plain },
    { parent: lateChildren[0] ?? "" },
  ]);

  expect(await mesh.http.waitUntilFinished(survivor)).toMatchObject({ status: "completed" });
  for (const id of [...lateChildren, grandchild])
    expect(await readTask(id)).toMatchObject({ status: "cancelled", attempts: 0 });
  expect(await mesh.contradictions()).toEqual([]);
});

test("a retry with dependents restores exactly what the cancellation cancelled", async () => {
  const { id: parent } = await mesh.http.submit(DELAYED_TASK);
  const [child = "", unwanted = ""] = await submitAll([
    { ...DELAYED_TASK, parent },
    { ...DELAYED_TASK, parent },
  ]);
  const [alsoUnwanted = "", ...others] = await submitAll([
    { ...DELAYED_TASK, parent: unwanted },
    { ...DELAYED_TASK, parent: child },
    { after: [child] },
  ]);
  for (const id of [unwanted, parent])
    await mesh.http.expectOk("DELETE", `/tasks/${id}?descendants=true`);

  await mesh.http.expectOk("POST", `/tasks/${parent}/retry?dependents=true`);

  expect(await statusesOf([child, ...others])).toEqual(["scheduled", "scheduled", "scheduled"]);
  expect(await statusesOf([unwanted, alsoUnwanted])).toEqual(["cancelled", "cancelled"]);
});

test("a parent that is cancelled while submitting completes every child after a retry", async () => {
  await mesh.http.expectOk("POST", "/queues/flood/pause");
  const { id } = await mesh.http.submit({ type: "flood" });
  await waitFor(
    "the parent has a child",
    async () => (await resultsOf(id, "limit=1")).results.length > 0,
  );
  await mesh.http.expectOk("DELETE", `/tasks/${id}?descendants=true`);
  expect(await mesh.http.expectOk("GET", `/tasks?parent=${id}&status=pending`)).toMatchObject({
    tasks: [],
  });

  await mesh.http.expectOk("POST", `/tasks/${id}/retry?dependents=true`);
  await mesh.http.expectOk("POST", "/queues/flood/resume");

  expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ result: 1_500 });
  expect(await mesh.contradictions()).toEqual([]);
});

test.each(["default", "albums"])(
  "a parent keeps its ordered key while its children run in %s",
  async (queue) => {
    albumEvents.length = 0;
    await mesh.http.expectOk("PUT", "/queues/albums", { perKey: { ordered: true } });
    const orderedKey = { queue: "albums", concurrencyKey: "k" };
    const ids = await submitAll([
      ...["A", "B"].map((name) => ({
        ...orderedKey,
        type: "album",
        data: JSON.stringify({ name, queue }),
      })),
      { ...orderedKey, type: "photo", data: '"C"' },
    ]);
    await Promise.all(ids.map((id) => mesh.http.waitUntilFinished(id)));
    expect(albumEvents).toEqual(["A", "A", "end A", "B", "B", "end B", "C"]);
  },
);

test("waits for chains of descendants that share an ordered key, and replays each wait", async () => {
  await mesh.http.expectOk("PUT", "/queues/crawls", { perKey: { ordered: true } });
  const orderedKey = { queue: "crawls", concurrencyKey: "k" };
  const { id } = await mesh.http.submit({ ...orderedKey, type: "crawl", data: [30, 2] });

  expect((await mesh.http.waitUntilFinished(id)).result).toEqual([
    { total: 30, sum: 465 },
    { total: 32, sum: 468 },
  ]);
});

test.each([
  ["share", "default"],
  ["shareScoped", "mail"],
])(
  "%s waits for the task that owns its child's unique key in the queue %s",
  async (type, queue) => {
    const uniqueKey = `held in ${queue}`;
    const keyOwner = await mesh.http.submit({
      ...DELAYED_TASK,
      type: "photo",
      queue,
      uniqueKey,
      keyScope: "mesh",
    });
    const { id } = await mesh.http.submit({ type, queue: "mail", data: uniqueKey });
    const parent = await waitFor("the parent waits or has finished", async () => {
      const task = await readTask(id);
      return task.status === "pending" || task.status === "running" ? undefined : task;
    });
    expect(parent).toMatchObject({ suspension: { children: true } });

    await mesh.http.expectOk("DELETE", `/tasks/${keyOwner.id}`);

    expect((await mesh.http.waitUntilFinished(id)).result).toEqual({ total: 1, cancelled: 1 });
    expect((await resultsOf(id, "")).results).toMatchObject([{ id: keyOwner.id }]);
  },
);

test("a wait fails if the token may not see the task that owns a child's unique key", async () => {
  const keyOwner = await mesh.http.submit({
    ...DELAYED_TASK,
    type: "photo",
    uniqueKey: "hidden",
    keyScope: "mesh",
  });
  const { id } = await mailHttp.submit({ type: "shareScoped", queue: "mail", data: "hidden" });

  const parent = await mailHttp.waitUntilFinished(id);

  expect(parent).toMatchObject({ status: "dead", attempts: 1, children: null });
  expect(parent.error?.message).toContain("uniqueKey");
  expect(JSON.stringify([parent, await resultsOf(id, "", mailHttp)])).not.toContain(keyOwner.id);
});

test.each(["single", "bulk"])("a %s cancel with descendants starts none of them", async (kind) => {
  const queue = `one-by-one-${kind}`;
  await mesh.http.expectOk("PUT", `/queues/${queue}`, { perKey: { ordered: true } });
  const task = { type: "noop", queue, concurrencyKey: "k" };
  const [root = ""] = await submitAll([{ ...task, ...DELAYED_TASK }]);
  const [child = ""] = await submitAll([{ ...task, parent: root }]);
  const [grandchild = ""] = await submitAll([{ ...task, parent: child }]);

  const bulk = { action: "cancel", ids: [root], descendants: true };
  if (kind === "bulk") await mesh.http.expectOk("POST", "/tasks/actions", bulk);
  else await mesh.http.expectOk("DELETE", `/tasks/${root}?descendants=true`);

  for (const id of [child, grandchild])
    expect(await mesh.http.task(id)).toMatchObject({ status: "cancelled", history: [] });
  await mesh.http.expectOk("POST", `/tasks/${root}/retry?dependents=true`);
  await mesh.http.expectOk("PATCH", `/tasks/${root}`, { delayMs: 0 });
  expect(await mesh.http.waitUntilFinished(grandchild)).toMatchObject({ status: "completed" });
});

test.each([1, 10])(
  "a bulk cancel with descendants in pages of %i stays in scope, and a retry undoes it",
  async (limit) => {
    const concurrencyKey = `bulk-${limit}`;
    const submitDelayed = async (fields: Partial<SubmitTaskRequest>): Promise<string> =>
      (await submitAll([{ ...DELAYED_TASK, queue: "mail", ...fields }]))[0] ?? "";
    const root = await submitDelayed({ concurrencyKey });
    const child = await submitDelayed({ concurrencyKey, parent: root });
    const all = [
      root,
      child,
      await submitDelayed({ parent: child }),
      await submitDelayed({ parent: child, queue: "reports" }),
    ];
    const statuses = () => Promise.all(all.map(async (id) => (await mesh.http.task(id)).status));
    const body = { action: "cancel", filter: { concurrencyKey }, descendants: true, limit };

    const page = await mailHttp.expectOk<{ ids: string[]; nextCursor: string | null }>(
      "POST",
      "/tasks/actions",
      body,
    );

    expect(page.ids).toEqual([root, child].slice(0, limit));
    expect(await statuses()).toEqual(["cancelled", "cancelled", "cancelled", "scheduled"]);
    const rest = { ...body, cursor: page.nextCursor, dryRun: true };
    expect(await mailHttp.expectOk("POST", "/tasks/actions", rest)).toMatchObject({ count: 0 });
    await mesh.http.expectOk("POST", `/tasks/${root}/retry?dependents=true`);
    expect(await statuses()).not.toContain("cancelled");
  },
);

test.for([
  [["b", "a", "c"], "completed", 3],
  [["x", "a", "b"], "dead", 2],
  [["x", "a"], "dead", 2],
] as const)("a retry that submits %j instead of a and b is %s", async ([names, status, total]) => {
  const data = [["a", "b"], names];
  const { id } = await mesh.http.submit({ type: "shifting", data, maxAttempts: 2 });

  const parent = await mesh.http.waitUntilFinished(id);

  expect(parent.status).toBe(status);
  expect((await resultsOf(id, "of=children")).results).toHaveLength(total);
  if (status === "dead") expect(parent).toHaveProperty("error.name", "TaskStoppedError");
  else {
    const children = await Promise.all((parent.result as string[]).map(readTask));
    expect(children.map((child) => child.data)).toEqual(names);
  }
});
