// Live output, named limits and failing children, from a worker's handlers and from those of a node.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { Client } from "taskmesh/client";
import { startTestMesh, type TestMesh } from "taskmesh/testing";
import { type DeadTask, defineTasks, NonRetryableError, task } from "taskmesh/worker";
import { waitFor } from "../../../support/wait-for.js";
import handlers from "./context-handlers.mjs";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-context-"));
const log = (): undefined => undefined;
let mesh: TestMesh;
let client: Client;

beforeAll(async () => {
  const config = path.join(folder, "config.json");
  const module = path.join(import.meta.dirname, "context-handlers.mjs");
  writeFileSync(config, JSON.stringify({ worker: { handlers: module, labels: ["node"] } }));
  mesh = await startTestMesh({ config, acceptUnknownTypes: true });
  client = await mesh.connect();
}, 120_000);
afterEach(() => mesh.reset());
afterAll(async () => {
  await mesh.stop();
  rmSync(folder, { recursive: true });
});

async function chunksOf({ id }: { id: string }): Promise<unknown[]> {
  const chunks = [];
  for await (const item of client.stream(id)) {
    if (item.type === "chunk") chunks.push(item.chunk);
    else if (item.type === "gap") chunks.push("gap");
  }
  return chunks;
}

describe.each([
  ["a worker", "worker", "count"],
  ["a node", "node", "count"],
  ["a node's thread", "node", "countInThread"],
])("a handler in %s", (_, label, countType) => {
  const requires = [label];
  const startWorker = () =>
    label === "worker" &&
    mesh.startWorker({ handlers: { count: handlers.count }, labels: requires, log });

  test("streams every chunk once, through a replay and up to its result", async () => {
    await startWorker();
    const handle = await client.submit(countType, { to: 1_500 }, { requires });

    expect(await chunksOf(handle)).toEqual([...Array(1_500).keys(), "end"]);
  });

  test("blocks a limit, which neither 0 nor a replay changes", async () => {
    await startWorker();
    const limit = `${label}-${countType}`;
    await client.limits.set(limit, { concurrency: 1 });

    const handle = await client.submit(countType, { to: 0, limit }, { requires });
    await handle.result();
    const unknown = await client.submit(countType, { limit: "no" }, { requires, maxAttempts: 1 });

    expect((await client.limits.get(limit)).blockedUntil).not.toBeNull();
    await expect(unknown.result()).rejects.toThrow(/"?no"?/);
  });
});

test("a retry without steps streams from the start, however soon it returns", async () => {
  await mesh.startWorker({
    log,
    handlers: {
      flaky: ({ attempt }, ctx) => {
        ctx.stream(attempt);
        if (attempt === 1) ctx.retryAfter(0);
      },
    },
  });

  expect(await chunksOf(await client.submit("flaky", null))).toEqual([1, 2]);
});

test("a batch streams for each task, and blocks a limit before it snoozes", async () => {
  await client.limits.set("batched", { concurrency: 10 });
  const uses = { batched: 1 };
  const handles = await Promise.all([1, 2].map((n) => client.submit("embed", n, { uses })));
  let calls = 0;
  await mesh.startWorker({
    handlers: {
      embed: {
        batch: { size: 2, waitMs: 60_000 },
        handler: async (tasks, ctx) => {
          if ((calls += 1) === 1) {
            await ctx.limits.block("batched", 3_600_000);
            ctx.snooze(0);
          }
          for (const { data, stream } of tasks) stream(data);
        },
      },
    },
  });
  await waitFor("the tasks wait for the limit", async () => {
    const tasks = await Promise.all(handles.map(({ id }) => client.get(id)));
    return calls === 1 && tasks.every(({ status }) => status === "pending");
  });

  await client.limits.block("batched", 0);

  expect(await Promise.all(handles.map(chunksOf))).toEqual([[1], [2]]);
  expect(calls).toBe(2);
});

test("a batch fills with tasks that a rate starts one at a time", async () => {
  await client.limits.set("tokens", { rate: { count: 100, perMs: 20 } });
  const sizes: number[] = [];
  const batch = { size: 5, waitMs: 60_000 };
  await mesh.startWorker({
    tasks: defineTasks({ spaced: task({ uses: { tokens: 100 } }) }),
    handlers: { spaced: { batch, handler: (tasks) => void sizes.push(tasks.length) } },
  });

  const handles = await Promise.all([...Array(10).keys()].map((n) => client.submit("spaced", n)));
  await Promise.all(handles.map((handle) => handle.result()));

  expect(sizes).toEqual([5, 5]);
  expect((await client.get(handles[0]?.id ?? "")).uses).toEqual({ tokens: 100 });
});

test("children get uses, onDead and onParentFailure, and failFast stops their parent early", async () => {
  await client.limits.set("pages", { concurrency: 10 });
  const tasks = defineTasks({
    parent: task(),
    page: task<string>({ uses: { pages: 2 }, onDead: "alert", onParentFailure: "cancel" }),
    alert: task<DeadTask>(),
  });
  const alerted = Promise.withResolvers<DeadTask>();
  let children: string[] = [];
  await mesh.startWorker({
    tasks,
    log,
    handlers: {
      parent: async (_, ctx) => {
        await ctx.invoke("page", "invoked", { uses: { pages: 3 } });
        children = [(await ctx.submit("page", "slow")).id, (await ctx.submit("page", "bad")).id];
        const finished = await ctx.waitForChildren({ failFast: true });
        const failed = [];
        for await (const { id } of finished.results()) failed.push(id);
        throw new NonRetryableError(failed.join());
      },
      page: async ({ data }, ctx) => {
        if (data === "bad") throw new NonRetryableError("unreadable");
        if (data === "slow") await ctx.waitForEvent("never");
      },
      alert: ({ data }) => alerted.resolve(data),
    },
  });

  const parent = await client.submit("parent", null);
  await parent.result().catch(log);

  const [slow = "", bad] = children;
  expect((await client.get(parent.id)).error?.message).toBe(bad);
  expect(await alerted.promise).toMatchObject({ id: bad });
  await waitFor("the slow child is cancelled", async () => {
    return (await client.get(slow)).status === "cancelled";
  });
  expect((await client.get(slow)).uses).toEqual({ pages: 2 });
});
