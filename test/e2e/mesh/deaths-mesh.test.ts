// Alerts, bound children and blocked keys on an encrypted mesh, through the SDK and HTTP.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  type Client,
  connect,
  type DeadTask,
  defineTasks,
  RefusedError,
  task,
} from "taskmesh/client";
import { createWorker, type Worker } from "taskmesh/worker";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { AttentionJson } from "../../../src/contract/resources/attention.js";
import type { TaskJson } from "../../../src/contract/resources/task.js";
import { newKey, updateKeyFile } from "../../../src/security/encryption/key-file.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const tasks = defineTasks({
  charge: task({ maxAttempts: 1, onDead: "alert" }),
  alert: task<DeadTask>({ queue: "ops", maxAttempts: 1, priority: 9, onDead: "alert" }),
  document: task<{ pages: number; sections?: number }>(),
  page: task<number>({ queue: "pages", onParentFailure: "cancel" }),
  entry: task<string>({ maxAttempts: 1 }),
  transfer: task({ maxAttempts: 1 }),
  statement: task({ queue: "statements" }),
});

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
const tokens = new TestTokens();
const scopedToken = tokens.add("mail", "operate:mail");
const alerts: DeadTask[] = [];
const entries: string[] = [];
let isBankUp = false;
let isFeeKnown = false;
let mesh: TestMesh;
let worker: Worker;
let client: Client<typeof tasks>;

const nodes = (): string[] => ["n1", "n2", "n3"].map((id) => mesh.addressOf(id));
const get = <T>(route: string): Promise<T> => mesh.http.expectOk("GET", route);
const alertOf = (id: string): Promise<DeadTask> =>
  waitFor("the alert has run", () => alerts.find((one) => one.id === id));
const childCountsOf = async (id: string) => (await client.get(id)).children;

beforeAll(async () => {
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  mesh = await startMesh({ tokens, encryption: { keysFile } });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(9));
  const connection = { nodes: nodes(), token: tokens.admin, tasks };
  client = await connect(connection);
  worker = createWorker({
    ...connection,
    stopOnSignals: false,
    log: () => undefined,
    handlers: {
      charge: () => Promise.reject(new Error('the "card" was declined')),
      alert: ({ data }) => {
        alerts.push(data);
        throw new Error("the pager is down");
      },
      document: async ({ data: { pages, sections = 0 } }, ctx) => {
        await Promise.all([
          ...Array.from({ length: pages }, (_, page) => ctx.submit("page", page)),
          ...Array.from({ length: sections }, (_, key) =>
            ctx.submit("document", { pages }, { key: String(key), onParentFailure: "cancel" }),
          ),
        ]);
        return (await ctx.waitForChildren()).completed;
      },
      transfer: async (_task, ctx) => {
        const options = { queue: "transfers", onParentFailure: "cancel" } as const;
        const first = await ctx.submit("entry", "first", options);
        await ctx.submit("entry", "second", { ...options, after: [first.id] });
        await ctx.submit("entry", "fee");
        const { dead, completed } = await ctx.waitForChildren({ failFast: true });
        if (dead > 0) throw new Error("a child has died");
        return completed;
      },
      statement: async (_task, ctx) => {
        await ctx.submit("entry", "never", { delayMs: 3_600_000 });
        await ctx.waitForChildren({ descendants: true });
      },
      page: () => undefined,
      entry: ({ data }) => {
        if (data === "deposit" && !isBankUp) throw new Error("the bank is down");
        if (data === "fee" && !isFeeKnown) throw new Error("the fee is unknown");
        entries.push(data);
      },
    },
  });
  await worker.start();
});

afterAll(async () => {
  await worker.stop();
  await client.close();
  await mesh.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

test("a death submits one alert with its type's defaults, and a dead alert submits none", async () => {
  const { id } = await mesh.http.submit({ type: "charge", concurrencyKey: "acme" });
  const data = {
    ...{ id, type: "charge", queue: "default", concurrencyKey: "acme" },
    error: { name: "Error", message: 'the "card" was declined' },
  };
  expect(await alertOf(id)).toEqual(data);
  await waitFor("the alert is dead", async () => (await mesh.http.tasksOf("ops", "dead"))[0]);
  expect(await mesh.http.tasksOf("ops")).toMatchObject([{ data, priority: 9, maxAttempts: 1 }]);
  expect(await get<TaskJson>(`/tasks/${id}`)).toMatchObject({ onDead: "alert" });
});

test("a schedule's task has its alert", async () => {
  const template = { type: "entry", data: "deposit", onDead: "alert" };
  await mesh.http.expectOk("PUT", "/schedules/nightly", { cron: "0 0 1 1 *", task: template });
  const { id } = await mesh.http.expectOk<TaskJson>("POST", "/schedules/nightly/run");
  expect(await alertOf(id)).toMatchObject({ type: "entry" });
});

test("onDead rejects an unknown type, and a queue outside the token's scope", async () => {
  await expect(client.submit("entry", "x", { onDead: "alrt" })).rejects.toMatchObject({
    code: "unknown_type",
    field: "onDead",
  });
  const scoped = await connect({ nodes: nodes(), token: scopedToken });
  onTestFinished(() => scoped.close());
  const rejection = scoped.submit("entry", "x", { queue: "mail", onDead: "alert" });
  await expect(rejection).rejects.toThrow(RefusedError);
  await expect(rejection).rejects.toMatchObject({ code: "forbidden", field: "onDead" });
});

test("no bound descendant starts after a failure, and a retry continues them all", async () => {
  const setRate = (count: number, perMs: number) =>
    mesh.http.expectOk("PATCH", "/queues/pages", { rate: { count, perMs, burst: 1 } });
  await setRate(20, 1_000);
  const { id } = await client.submit("document", { pages: 150, sections: 1 });
  await waitFor("all pages exist", async () => {
    const { queues } = await get<AttentionJson>("/attention");
    return (queues.find(({ name }) => name === "pages")?.pending ?? 0) > 200;
  });
  await client.cancel(id);
  const { reasons } = await get<{ reasons: [{ index: number }] }>(`/tasks/${id}/why`);
  const leader = await mesh.leader();
  mesh.kill(leader);
  await mesh.waitForKilledNodes();
  await mesh.leaderAmong(["n1", "n2", "n3"].filter((node) => node !== leader));
  await mesh.http.expectOk("PATCH", "/queues/pages", { rate: null });
  await waitFor("no page is left", async () => {
    const open = ["pending", "running"].map((status) => mesh.http.tasksOf("pages", status));
    return (await Promise.all(open)).flat().length === 0;
  });
  const started = await mesh.http.tasksOf("pages", "completed");
  expect(started.filter(({ fence }) => (fence ?? 0) >= reasons[0].index)).toEqual([]);
  expect((await childCountsOf(id))?.cancelled).toBeGreaterThan(0);

  await client.retry(id);
  expect((await mesh.http.waitUntilFinished(id)).result).toBe(151);
  await mesh.restart(leader);
});

test("a dead task holds its ordered key until it is retried", async () => {
  await mesh.http.expectOk("PATCH", "/queues/ledger", { perKey: { ordered: true } });
  const options = { queue: "ledger", concurrencyKey: "acct" };
  const deposit = await client.submit("entry", "deposit", options);
  const withdrawal = await client.submit("entry", "withdrawal", options);
  const { message } = await waitFor("it needs attention", async () =>
    (await get<AttentionJson>("/attention")).problems.find(({ kind }) => kind === "blocked-key"),
  );
  expect(message).toContain(`taskmesh delete ${deposit.id}`);
  expect(await get(`/tasks/${withdrawal.id}/why`)).toMatchObject({
    reasons: [{ code: "key_blocked", command: `taskmesh retry ${deposit.id}` }],
  });
  isBankUp = true;
  await client.retry(deposit.id);
  await mesh.http.waitUntilFinished(withdrawal.id);
  expect(entries).toEqual(["deposit", "withdrawal"]);
  expect(await mesh.contradictions()).toEqual([]);
});

test("failFast ends a wait, and a retry of the failed work continues the siblings in order", async () => {
  await mesh.http.expectOk("POST", "/queues/transfers/pause");
  entries.length = 0;
  const { id } = await client.submit("transfer", null);
  expect(await client.wait(id)).toMatchObject({ error: { message: "a child has died" } });
  await waitFor("the others are cancelled", async () => (await childCountsOf(id))?.cancelled === 2);
  isFeeKnown = true;
  await mesh.http.expectOk("POST", "/queues/transfers/resume");
  await client.retry(id, { failed: true });
  expect(await client.wait(id)).toMatchObject({ result: 3 });
  expect(entries.filter((entry) => entry !== "fee")).toEqual(["first", "second"]);
});

test("a parent that has let later tasks overtake it holds its key again when it dies", async () => {
  const options = { queue: "statements", concurrencyKey: "acme" };
  const blocked = { ...options, uses: { bank: 1 } };
  await client.limits.set("bank", { concurrency: 1 });
  await client.limits.block("bank", 600_000);
  await client.queues.limit("statements", { perKey: { ordered: true } });
  const parent = await client.submit("statement", undefined, { ...options, deadlineMs: 3_000 });
  const next = await client.submit("entry", "next", blocked);
  await waitFor("the parent is dead", async () => (await client.get(parent.id)).status === "dead");
  await client.limits.block("bank", 0);
  const other = await client.submit("entry", "other", { ...blocked, concurrencyKey: "other" });
  await other.result();
  expect(await client.get(next.id)).toMatchObject({ status: "pending" });
  await client.cancel(parent.id);
  await next.result();
});
