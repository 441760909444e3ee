// Tests a worker's pausing, resizing, fallback handlers and JSON progress against a mesh with encryption.
import { mkdtempSync, rmSync } from "node:fs";
import { hostname, tmpdir } from "node:os";
import path from "node:path";
import { Redis } from "ioredis";
import { type Client, createClient } from "taskmesh/client";
import { createWorker, defineTasks, fakeContext, task, type WorkerOptions } from "taskmesh/worker";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { workerTable } from "../../../../src/cli/commands/cluster/status.js";
import type { WorkersJson } from "../../../../src/contract/resources/cluster.js";
import type { Frame } from "../../../../src/contract/resources/overview.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { updateKeyFile, newKey } from "../../../../src/security/encryption/key-file.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { TestTokens } from "../../../support/tokens.js";
import { waitFor } from "../../../support/wait-for.js";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-control-"));
const tokens = new TestTokens();
const readerToken = tokens.add("reader", "read");
let mesh: TestMesh;
let nodes: string[];
let client: Client;

beforeAll(async () => {
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  mesh = await startMesh({
    nodes: 1,
    tokens,
    encryption: { keysFile },
    access: { hidePayloads: true },
    worker: { leaseMs: 30_000 },
  });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  nodes = [...mesh.nodes.keys()].map((id) => mesh.addressOf(id));
  client = createClient({ nodes, token: tokens.admin });
});
afterAll(async () => {
  await client.close();
  await mesh.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

async function startWorker(
  options: Pick<WorkerOptions, "handlers" | "concurrency" | "queues" | "tasks">,
) {
  const baseOptions = {
    stopOnSignals: false,
    stopGraceMs: 0,
    fastTakeover: false,
    log: () => undefined,
  };
  const worker = createWorker({ nodes, token: tokens.admin, ...baseOptions, ...options });
  onTestFinished(() => worker.stop());
  await worker.start();
  return worker;
}

/** A handler whose tasks run until the test finishes them. */
function gatedHandler() {
  const running = new Map<string, () => void>();
  const handler = ({ id }: { readonly id: string }): Promise<void> =>
    new Promise((resolve) => running.set(id, resolve));
  const finish = (count = running.size): void => {
    for (const [id, resolve] of [...running].slice(0, count)) {
      running.delete(id);
      resolve();
    }
  };
  onTestFinished(() => finish());
  return { running, handler, finish };
}

async function submit(type: string, count: number, options = {}) {
  return Promise.all(Array.from({ length: count }, () => client.submit(type, null, options)));
}

async function listedWorkers(id: string | undefined) {
  const { workers } = await mesh.http.expectOk<WorkersJson>("GET", "/workers");
  return workers.filter((worker) => worker.id === id);
}

const explain = async (id: string): Promise<string> =>
  JSON.stringify(await mesh.http.expectOk("GET", `/tasks/${id}/why`));

test("a type that the application defines is accepted before any worker handles it", async () => {
  const tasks = defineTasks({ undeployed: task(), deployed: task() });
  const typed = createClient({ nodes, token: tokens.admin, tasks });
  onTestFinished(() => typed.close());
  const one = { type: "undeployed", data: 1, queue: "undeployed" } as const;
  const options = { queue: one.queue };
  await startWorker({
    tasks,
    handlers: { deployed: async (_, ctx) => (await ctx.submit(one.type, 1, options)).id },
  });

  const ids = [
    (await typed.submit(one.type, 1, options)).id,
    (await typed.submitMany([one]))[0]?.handle?.id,
    (await typed.submitMany([one], { atomic: true }))[0]?.handle.id,
    await (await typed.submit("deployed", 1)).result(),
  ];
  await typed.schedules.put("undeployed", { cron: "@yearly", paused: true, task: one });

  for (const id of ids) expect(await client.cancel(String(id))).toMatchObject({ type: one.type });
  await expect(typed.submit("toString" as "deployed", 1)).rejects.toMatchObject({
    code: "unknown_type",
  });
});

describe("pause", () => {
  test("no short task starts afterwards, and tasks that are handed back record no attempt", async () => {
    let starts = 0;
    let paused: Promise<number> | undefined;
    const short = (): void => {
      // By then the worker has earned prefetch credit.
      if ((starts += 1) === 100) paused = worker.pause().then(() => starts);
    };
    const worker = await startWorker({ handlers: { short }, concurrency: 2 });
    const handles = await submit("short", 200, { queue: "short", maxAttempts: 1 });

    const startsAtPause = await waitFor("the worker is paused", () => paused);
    await expect
      .poll(async () => (await client.queues.get("short")).counts)
      .toMatchObject({ running: 0, completed: startsAtPause, pending: 200 - startsAtPause });
    expect(starts).toBe(startsAtPause);

    worker.resume();
    await expect.poll(async () => (await client.queues.get("short")).counts?.completed).toBe(200);
    expect(starts).toBe(handles.length);
    for await (const { history } of client.list({ queue: "short" }))
      expect(history).toHaveLength(1);
  });

  test("a running task continues, and the worker is shown as paused", async () => {
    const { running, handler, finish } = gatedHandler();
    const worker = await startWorker({ handlers: { long: handler } });
    const first = await client.submit("long", null);
    await waitFor("the task is running", () => running.size === 1);

    await worker.pause();

    const expectedWorker = { host: hostname(), pid: process.pid, paused: true, state: "active" };
    await expect.poll(() => listedWorkers(worker.id)).toMatchObject([expectedWorker]);
    expect(workerTable(await listedWorkers(worker.id)).join()).toContain("paused");
    const json = { accept: "application/json" };
    const overview = () => mesh.http.call<{ frame: Frame }>("GET", "/overview", undefined, json);
    await expect
      .poll(async () => (await overview()).body.frame.workers)
      .toContainEqual(expect.objectContaining({ id: worker.id, ...expectedWorker }));
    const second = await client.submit("long", null);
    await expect.poll(() => explain(second.id)).toContain("is paused");
    finish();
    await first.result();
    await client.cancel(second.id);
  });
});

describe("setConcurrency", () => {
  test("raises and lowers the limit while tasks run", async () => {
    const { running, handler, finish } = gatedHandler();
    const worker = await startWorker({ handlers: { sized: handler }, concurrency: 1 });
    await submit("sized", 6, { queue: "sized" });
    const counts = async () => (await client.queues.get("sized")).counts;
    await waitFor("one task is running", () => running.size === 1);

    worker.setConcurrency(4);
    await waitFor("four tasks are running", () => running.size === 4);
    worker.setConcurrency(2);
    finish(3);

    await expect.poll(counts).toMatchObject({ completed: 3, running: 2, pending: 1 });
    await expect.poll(() => running.size).toBe(2);
    expect(await listedWorkers(worker.id)).toMatchObject([{ concurrency: 2 }]);
  });

  test("rejects invalid limits, and a change to which types are limited", () => {
    const handlers = { a: () => 1, b: () => 2, c: () => 3 };
    const worker = createWorker({ nodes, handlers, concurrency: { types: { a: 1 } } });

    worker.setConcurrency({ types: { a: 3 }, others: 2 });

    expect(() => worker.setConcurrency({ types: { a: 0 } })).toThrow("concurrency.types.a must");
    expect(() => worker.setConcurrency({ types: { b: 1 } })).toThrow("the same types or queues");
    expect(() => worker.setConcurrency(5)).toThrow("the same types or queues");
  });
});

describe("progress", () => {
  test("JSON is encrypted in Redis, and hidden from a reader", async () => {
    const value = { file: "größe plan.pdf", done: 1 };
    await startWorker({ handlers: { report: (_task, ctx) => ctx.progress(value) } });
    const { id } = await client.submit("report", null);

    await expect.poll(() => client.get(id)).toMatchObject({ progress: null, progressData: value });

    const reader = createClient({ nodes, token: readerToken });
    onTestFinished(() => reader.close());
    const hidden = await reader.get(id);
    expect(hidden.progressData).toBe("(hidden)");
    expect(JSON.stringify(hidden)).not.toContain("plan.pdf");
    const redis = new Redis(mesh.config.redis.url ?? "");
    onTestFinished(() => redis.disconnect());
    const stored = await redis.mget(await redis.keys(`*progress:${id}`));
    expect(stored).toEqual([expect.not.stringContaining("plan.pdf")]);
  });

  test("a fake context records values and warns about invalid ones", () => {
    const ctx = fakeContext();

    for (const value of [50, 250, { done: 1 }, 1n, "x".repeat(9_000)]) ctx.progress(value);

    expect(ctx.progressed).toEqual([50, 250]);
    expect(ctx.progressData).toEqual([250, { done: 1 }]);
    expect(ctx.lines.map(({ message }) => message)).toEqual([
      expect.stringContaining("it is not JSON"),
      expect.stringContaining("it has 9002 bytes"),
    ]);
  });
});

describe("a fallback handler", () => {
  const URL_TYPE = "https://example.social/users/größe/inbox?a=1,b={2}";

  test("handles unknown types in its queues, but not built-in types", async () => {
    await startWorker({
      queues: ["inbox"],
      handlers: { own: () => "own", "*": ({ type }) => type },
    });
    const resultOf = async (type: string, queue = "inbox"): Promise<unknown> =>
      (await client.submit(type, "text", { queue })).result();

    for (const type of [URL_TYPE, "constructor", "*"]) expect(await resultOf(type)).toBe(type);
    expect(await resultOf("own")).toBe("own");
    for (let count = 0; count < 8; count += 1) {
      expect(await resultOf("process")).toEqual({ output: "Processed: text" });
    }
    await expect(resultOf(URL_TYPE, "elsewhere")).rejects.toMatchObject({ code: "unknown_type" });
  });

  test("does not bypass the limit of a type", async () => {
    const { running, handler } = gatedHandler();
    const handlers = { video: handler, "*": () => "other" };
    await startWorker({ queues: ["media"], handlers, concurrency: { types: { video: 1 } } });

    await submit("video", 3, { queue: "media" });

    await (await client.submit("image", null, { queue: "media" })).result();
    await expect
      .poll(async () => (await client.queues.get("media")).counts)
      .toMatchObject({ running: 1, pending: 2 });
    expect(running.size).toBe(1);
  });

  test("validates the data of a declared type, and retries a mismatch", async () => {
    const tasks = defineTasks({ typed: task({ data: z.number() }) });
    const connection = { nodes, token: tokens.admin, queues: ["typed"], log: () => undefined };
    const worker = createWorker({ ...connection, tasks, handlers: { "*": ({ data }) => data } });
    onTestFinished(() => worker.stop());
    await worker.start();

    const handle = await client.submit("typed", "text", {
      queue: "typed",
      maxAttempts: 2,
      backoff: { delayMs: 1 },
    });

    await expect(handle.result()).rejects.toThrow(/TypeError: data/);
    expect(await client.get(handle.id)).toMatchObject({ attempts: 2 });
  });

  test("lets the mesh accept unknown types while its worker is down, even after a leader restart", async () => {
    const options = { queues: ["later"], handlers: { "*": () => "caught" } };
    await (await startWorker(options)).stop();
    await (await client.submit("process", "after the declaration")).result();
    mesh.kill("n1");
    await mesh.restart("n1");
    await mesh.leader();

    const handle = await client.submit("never-seen", null, { queue: "later" });

    await startWorker(options);
    expect(await handle.result()).toBe("caught");
  });
});
