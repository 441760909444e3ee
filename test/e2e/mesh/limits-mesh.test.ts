// The settings of keys, named limits and removal, through the SDK and HTTP on one node.
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { NO_TASK_ID } from "../../../src/contract/presentation.js";
import type { StatisticsJson } from "../../../src/contract/resources/statistics.js";
import { type Client, connect, defineTasks, task } from "../../../src/sdk/client/index.js";
import { createWorker, type HandlerContext } from "../../../src/sdk/worker/index.js";
import { buildCli } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";

let mesh: MeshProcess;
let nodes: string[];
let client: Client;
beforeAll(async () => {
  buildCli();
  mesh = await MeshProcess.start({ nodes: 1 });
  await mesh.waitUntilHealthy();
  nodes = (await mesh.http.workers()).map(({ address }) => address);
  client = await connect({ nodes, timeoutMs: 20_000 });
}, 120_000);
afterAll(async () => {
  await client.close();
  await mesh.close();
});

const POLL = { timeout: 20_000 };

async function startWorker(options: Record<string, unknown>): Promise<void> {
  const worker = createWorker({ nodes, concurrency: 50, ...options } as never);
  await worker.start();
  onTestFinished(() => worker.stop());
}

/** A worker whose tasks run until `release` is called. */
async function holdingWorker(type: string) {
  const running: string[] = [];
  const { promise: released, resolve: release } = Promise.withResolvers<void>();
  const handler = async ({ concurrencyKey = "" }) => {
    running.push(concurrencyKey);
    await released;
  };
  await startWorker({ handlers: { [type]: handler } });
  onTestFinished(release);
  return { running, release };
}

const submitMany = (count: number, type: string, options: object) =>
  client.submitMany(Array.from({ length: count }, () => ({ type, data: null, ...options })));
const reasonsOf = async (id: string): Promise<string[]> => {
  const why = await mesh.http.expectOk<{ reasons: { code: string }[] }>("GET", `/tasks/${id}/why`);
  return why.reasons.map(({ code }) => code);
};
const HISTORY = "/statistics?from=1h&breakdown=true";
const queuesIn = async (path: string): Promise<string[]> =>
  Object.keys((await mesh.http.expectOk<StatisticsJson>("GET", path)).queues);
const countsOf = async (queue: string) => (await client.queues.get(queue)).counts;

test("a new plan applies to the backlog, and only to its tenant", async () => {
  const { running } = await holdingWorker("plan");
  await client.queues.limit("plans", { perKey: { concurrency: 2 } });
  for (const concurrencyKey of ["acme", "bolt"])
    await submitMany(20, "plan", { queue: "plans", concurrencyKey });
  await expect.poll(() => running.length, POLL).toBe(4);

  await client.keys.limit("acme", { queue: "plans", concurrency: 7, weight: 4 });
  await expect.poll(() => running.length, POLL).toBe(9);
  expect(await client.keys.get("acme")).toEqual({
    ...{ key: "acme", paused: false, concurrency: null, rate: null, weight: null, running: 7 },
    queues: [{ queue: "plans", paused: false, concurrency: 7, rate: null, weight: 4, running: 7 }],
  });
  const waiting = await client.submit("plan", null, { queue: "plans", concurrencyKey: "acme" });
  expect(await reasonsOf(waiting.id)).toEqual(["key_concurrency"]);

  await client.keys.limit("acme", { queue: "plans", concurrency: null, weight: null });
  expect((await client.keys.get("acme")).queues).toEqual([]);
});

test("a paused key's backlog waits in every queue without an attempt, and then runs", async () => {
  await startWorker({ handlers: { paused: () => null } });
  const key = "päused/ 100%";
  await client.keys.pause(key);
  for (const queue of ["p1", "p2"]) await submitMany(500, "paused", { queue, concurrencyKey: key });
  const last = await client.submit("paused", null, { queue: "p1", concurrencyKey: key });
  await (await client.submit("paused", null, { queue: "p1", concurrencyKey: "other" })).result();

  expect(await countsOf("p1")).toMatchObject({ pending: 501, completed: 1 });
  expect(await reasonsOf(last.id)).toEqual(["key_paused"]);
  await expect(client.keys.resume(key, { queue: "p1" })).rejects.toThrow("paused in every queue");

  await client.keys.pause(key, { queue: "p2" });
  expect(await mesh.http.expectOk("POST", `/keys/${encodeURIComponent(key)}/resume`)).toMatchObject(
    {
      key,
      paused: false,
      queues: [],
    },
  );
  await expect.poll(() => countsOf("p1"), POLL).toMatchObject({ completed: 502 });
  await expect.poll(() => countsOf("p2"), POLL).toMatchObject({ completed: 500 });
  expect((await client.get(last.id)).attempts).toBe(1);
});

test("keys are listed in pages, and by queue", async () => {
  for (const key of ["list-c", "list-a"]) await client.keys.limit(key, { queue: "l", weight: 2 });
  await client.keys.limit("list-b", { queue: "elsewhere", weight: 2 });

  const listed = [];
  for await (const { key } of client.keys.list({ queue: "l" })) listed.push(key);
  expect(listed).toEqual(["list-a", "list-c"]);
  expect(await mesh.http.expectOk("GET", "/keys?limit=1&cursor=list-a")).toMatchObject({
    keys: [{ key: "list-b" }],
    nextCursor: "list-b",
  });
});

test("a named limit is shared by queues, explains itself, and stops mattering once it is lifted", async () => {
  const { running } = await holdingWorker("shared");
  await client.limits.set("db", {
    concurrency: 3,
    rate: { count: 10_000, perMs: 60_000, burst: 500 },
  });
  for (const queue of ["s1", "s2"]) await submitMany(4, "shared", { queue, uses: { db: 10 } });
  const waiting = await client.submit("shared", null, { queue: "s1", uses: { db: 10 } });
  await client.submit("shared", null, { queue: "s1" });
  await expect.poll(() => running.length, POLL).toBe(4);

  expect(await client.limits.get("db")).toMatchObject({ running: 3, used: 30, blockedUntil: null });
  expect((await client.get(waiting.id)).uses).toEqual({ db: 10 });
  expect(await reasonsOf(waiting.id)).toContain("limit_concurrency");
  expect((await client.limits.block("db", 60_000)).blockedUntil).toBeInstanceOf(Date);
  expect(await reasonsOf(waiting.id)).toContain("limit_blocked");

  await client.limits.block("db", 0);
  await client.limits.set("db", { concurrency: null, rate: null });
  await expect.poll(() => running.length, POLL).toBe(10);
  await client.cancelMany({ type: "shared" });
  await client.limits.delete("db");
  await expect(client.limits.get("db")).rejects.toMatchObject({ code: "not_found" });
});

test("a definition, a child, a delay and a schedule all take their limits", async () => {
  await client.limits.set("defined", {
    rate: { count: 100_000, perMs: 3_600_000, burst: 100_000 },
  });
  const types = defineTasks({ leaf: task({ uses: { defined: 1 } }), root: task() });
  await startWorker({
    tasks: types,
    handlers: {
      leaf: () => null,
      root: (_: unknown, ctx: HandlerContext) =>
        ctx.invoke("leaf", null, { uses: { defined: 10 } }),
    },
  });
  await mesh.http.expectOk("POST", "/tasks", { type: "leaf" });
  await client.submit("root", null);
  await client.submit("leaf", null, { uses: { defined: 100 }, delayMs: 1, concurrencyKey: "k" });
  await mesh.http.expectOk("PUT", "/schedules/uses", {
    cron: "@yearly",
    task: { type: "leaf", uses: { defined: 1_000 } },
  });
  await mesh.http.expectOk("POST", "/schedules/uses/run");

  await expect.poll(async () => (await client.limits.get("defined")).used, POLL).toBe(1_111);
  expect(await mesh.http.expectOk("POST", "/cluster/verify")).toMatchObject({ consistent: true });
});

test.each<[string, unknown, string]>([
  ["uses.missing", { missing: 1 }, "set the limit before you use it"],
  ["uses.small", { small: 101 }, "can never fit"],
  ["uses.small", { small: 0 }, ""],
])("rejects %s in the uses %j", async (field, uses, remedy) => {
  await client.limits.set("small", { rate: { count: 100, perMs: 1_000 } });
  const rejection = {
    code: "invalid_field",
    field,
    message: expect.stringContaining(remedy) as string,
  };
  await expect(client.submit("process", "", { uses } as never)).rejects.toMatchObject(rejection);
  expect(await mesh.http.call("POST", "/tasks", { type: "process", uses })).toMatchObject({
    status: 422,
    body: { field },
  });
});

test.each<[string, object]>([
  ["concurrency", { concurrency: 0 }],
  ["weight", { weight: 1_001 }],
  ["rate.count", { rate: { count: 0, perMs: 1 } }],
  ["queue", { queue: "", weight: 2 }],
  ["concurrency", { queue: "ledger", concurrency: 2 }],
  ["paused", { paused: true }],
])("rejects the field %s of the key's limits %j", async (field, limits) => {
  await client.queues.limit("ledger", { perKey: { ordered: true } });
  expect(await mesh.http.call("PUT", "/keys/bad", limits)).toMatchObject({
    status: 422,
    body: { field },
  });
  await expect(client.keys.limit("bad", limits)).rejects.toMatchObject({
    code: "invalid_field",
    field,
  });
});

test("removing a tenant deletes its tasks, schedules and settings, and then its queue can go", async () => {
  const { running } = await holdingWorker("leaving");
  const options = { queue: "leaving", concurrencyKey: "gone" };
  await (await client.submit("process", "done", options)).result();
  const kept = await client.submit("process", "", { concurrencyKey: "stays", delayMs: 3_600_000 });
  await client.keys.limit("gone", { queue: "leaving", concurrency: 2 });
  await submitMany(1_200, "leaving", options);
  await mesh.http.expectOk("PUT", "/schedules/gone", {
    cron: "@yearly",
    task: { type: "process", ...options },
  });
  await client.queues.limit("leaving", { weight: 3 });
  await expect.poll(() => running.length, POLL).toBe(2);
  expect(await mesh.http.call("DELETE", "/queues/leaving")).toMatchObject({
    status: 409,
    body: { code: "not_deletable" },
  });

  expect(await client.keys.remove("gone")).toEqual({ tasks: 1_201, schedules: 1 });
  expect(running).toHaveLength(2);
  expect(await client.keys.get("gone")).toMatchObject({ paused: false, queues: [] });
  expect((await client.get(kept.id)).status).toBe("scheduled");
  expect(await mesh.http.expectOk("DELETE", "/keys/gone")).toEqual({ tasks: 0, schedules: 0 });

  await client.keys.pause("another", { queue: "leaving" });
  await expect.poll(() => queuesIn(HISTORY), { timeout: 40_000 }).toContain("leaving");
  await client.queues.remove("leaving");
  for (const path of ["/queues", "/keys"])
    expect(JSON.stringify(await mesh.http.expectOk("GET", path))).not.toContain("leaving");
  expect(await queuesIn("/statistics")).not.toContain("leaving");
  expect(await queuesIn(HISTORY)).not.toContain("leaving");
});

test("a removal that is repeated with its Idempotency-Key keeps the tasks submitted since", async () => {
  const submit = () => client.submit("process", "", { concurrencyKey: "back", delayMs: 3_600_000 });
  const remove = async (): Promise<unknown> => {
    const request = { method: "DELETE", headers: { "idempotency-key": "offboarding" } };
    return (await fetch(`${mesh.http.url}/keys/back`, request)).json();
  };
  await submit();
  expect(await remove()).toEqual({ tasks: 1, schedules: 0 });
  const later = await submit();

  expect(await remove()).toEqual({ tasks: 1, schedules: 0 });
  expect((await client.get(later.id)).status).toBe("scheduled");
});

test("the error for a missing task has the same remedy through HTTP and the SDK", async () => {
  const remedy = "finished tasks are removed after the retention period";
  const { body } = await mesh.http.call<{ detail: string }>("GET", `/tasks/${NO_TASK_ID}`);

  expect(body.detail.split(remedy)).toHaveLength(2);
  await expect(client.get(NO_TASK_ID)).rejects.toMatchObject({ message: body.detail });
});

test("a removal that leaves a task behind names it, and keeps the tenant paused", async () => {
  const needed = await client.submit("process", "", { concurrencyKey: "needed" });
  await needed.result();
  await client.submit("process", "", { after: [needed.id], delayMs: 3_600_000 });
  await client.keys.limit("needed", { concurrency: 2 });
  await client.keys.pause("needed");

  await expect(client.keys.remove("needed")).rejects.toMatchObject({
    code: "not_deletable",
    message: expect.stringContaining(needed.id) as string,
  });
  expect(await client.keys.get("needed")).toMatchObject({ paused: true, concurrency: 2 });
});

test("a removal lets a workflow run its undos, and succeeds afterward", async () => {
  const { promise: released, resolve: release } = Promise.withResolvers<void>();
  const booking = async (_task: unknown, ctx: HandlerContext) => {
    await ctx.step("reserve", () => 1, { undo: () => released });
    await ctx.waitForEvent("never");
  };
  await startWorker({ handlers: { booking } });
  onTestFinished(release);
  await client.keys.limit("undoing", { concurrency: 2 });
  const { id } = await client.submit("booking", null, { concurrencyKey: "undoing" });
  await expect.poll(() => reasonsOf(id), POLL).toContain("waiting_for_event");

  await expect(client.keys.remove("undoing")).rejects.toMatchObject({ code: "not_deletable" });
  expect(await client.keys.get("undoing")).toMatchObject({ paused: false, concurrency: 2 });
  release();
  await expect.poll(async () => (await client.get(id)).status, POLL).toBe("cancelled");

  expect(await client.keys.remove("undoing")).toEqual({ tasks: 1, schedules: 0 });
  expect(await client.keys.get("undoing")).toMatchObject({ concurrency: null });
});

test("the error for an unknown limit has no remedy that is meant for a task", async () => {
  await expect(client.limits.get("nope")).rejects.toThrow(/^there is no limit nope$/);
});
