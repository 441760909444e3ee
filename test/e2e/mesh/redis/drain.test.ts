// TypeScript and BullMQ workers drain a full Redis. clients/python/celery_tests/test_full_redis.py covers Python.
import { DelayedError, setDefaultBackendFactory, WaitingChildrenError } from "bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { REDIS_FULL } from "../../../../src/contract/worker-protocol.js";
import type { Writer } from "../../../../src/gen/mesh/v1/writer.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { toClientError } from "../../../../src/rpc/calls/client-errors.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";
import { isReserveExhausted } from "../../../../src/rpc/calls/writer-scope.js";
import { taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { Session } from "../../../../src/sdk/bullmq/session.js";
import { lazyConnection } from "../../../../src/sdk/client/connect.js";
import { type Client, connect } from "../../../../src/sdk/client/index.js";
import type * as WorkerSdk from "../../../../src/sdk/worker/index.js";
import type { TaskHandler } from "../../../../src/worker/attempts/handler.js";
import { packageRoot } from "../../../support/built-cli.js";
import { fillRedis } from "../../../support/full-redis.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { TestTokens } from "../../../support/tokens.js";
import { waitFor } from "../../../support/wait-for.js";
import { Application, gate, HOUR_MS, waitForCounts } from "../../sdk/bullmq/application.js";

const FULL = { code: "overloaded", field: undefined };
const tokens = new TestTokens();
const mailToken = tokens.add("mail", "operate:mail");
let mesh: MeshProcess;
let options: { nodes: string[]; token: string };
let client: Client;

beforeAll(async () => {
  const worker = { handlers: `${import.meta.dirname}/batching-handlers.mjs` };
  const config = { access: tokens.access, worker, tasks: { acceptUnknownTypes: true } };
  mesh = await MeshProcess.start({ nodes: 1, config, token: tokens.admin });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  options = { nodes: [`127.0.0.1:${mesh.ports[1]}`], token: tokens.admin };
  client = await connect({ ...options, timeoutMs: 60_000 });
  setDefaultBackendFactory(taskmeshBackend({ ...options, timeoutMs: 60_000 }));
});

afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await client.close();
  await mesh.close();
  tokens.remove();
});

function application(name: string): Application {
  const app = new Application(name, { host: "127.0.0.1", port: 0 });
  onTestFinished(() => app.close());
  return app;
}

function session(token = tokens.admin): Session {
  const opened = new Session({ ...options, token, timeoutMs: 60_000 });
  onTestFinished(opened.acquire());
  return opened;
}

/** The worker is the built one, so its handlers use a client from another copy of the package. Returns its log. */
async function startWorker(
  handlers: Record<string, TaskHandler>,
  concurrency = 8,
): Promise<string[]> {
  const { createWorker } = (await import(
    `${packageRoot}/dist/sdk/worker/index.js`
  )) as typeof WorkerSdk;
  const messages: string[] = [];
  const worker = createWorker({
    ...options,
    handlers,
    concurrency,
    leaseMs: 60_000,
    log: ({ message }) => messages.push(message),
  });
  onTestFinished(() => worker.stop());
  await worker.start();
  return messages;
}

/** An attempt that runs until the test has finished. */
async function holdAttempt(name: string): Promise<Writer> {
  const app = application(name);
  await app.queue().add("held", {});
  app.worker(() => gate().opened);
  const { id, fence } = await waitFor("it runs", () =>
    client.find({ queue: name, status: "running" }),
  );
  return { taskId: id, fence: fence ?? 0 };
}

function submitting(queue: string, writer: Writer, data = "1", count = 1) {
  const task = { $case: "request", value: submissionOf("unhandled", data, { queue }) } as const;
  const value = { task, numbered: false, rank: 0, placement: undefined, parentage: undefined };
  const changes = Array.from(
    { length: count },
    () => ({ kind: { $case: "submit", value } }) as const,
  );
  return { queue, writer, changes, conditions: [], attempt: undefined, ordered: false };
}

test("BullMQ jobs of every kind finish, and a producer in their process is rejected", async () => {
  const app = application("kinds");
  const [queue, flows, waiting] = [app.queue(), app.flows(), gate()];
  await queue.add("gated", {});
  await queue.add("retry", {}, { attempts: 2, backoff: 10 });
  await queue.addBulk(["delay", "parent", "flow"].map((name) => ({ name, data: {} })));
  await queue.upsertJobScheduler("tick", { every: 50, limit: 3 });
  onTestFinished(await fillRedis(mesh));

  app.worker(
    async (job, token = "") => {
      await job.updateData({ text: "x".repeat(2_000) });
      await Promise.all([job.updateProgress({ text: "x".repeat(2_000) }), job.log("line")]);
      if (job.attemptsStarted > 1) return;
      if (job.name === "retry") throw new Error("the first attempt fails");
      if (job.name === "gated") await waiting.opened.then(() => queue.add("leaf", {}));
      const leaf = { name: "leaf", queueName: app.name };
      if (job.name === "flow") await flows.add({ ...leaf, children: [leaf] });
      if (job.name === "delay") {
        await job.moveToDelayed(Date.now() + 10, token);
        throw new DelayedError();
      }
      if (job.name !== "parent") return;
      await queue.add("leaf", {}, { parent: { id: job.id ?? "", queue: job.queueQualifiedName } });
      if (await job.moveToWaitingChildren(token)) throw new WaitingChildrenError();
    },
    { concurrency: 3, limiter: { max: 5, duration: 20 }, metrics: { maxDataPoints: 10 } },
  );

  await waitForCounts(queue, { completed: 10, active: 1, failed: 0 });
  await expect(queue.add("new", {})).rejects.toMatchObject(FULL);
  waiting.open();
  await waitForCounts(queue, { completed: 12, failed: 0 });
  expect(app.errors).toEqual([]);
});

test("more than 64 queues with limiters drain, and their metrics outlive the workers", async () => {
  const app = application("many");
  const queues = Array.from({ length: 66 }, (_, index) => app.queue({}, `many${index}`));
  await Promise.all(queues.map((queue) => queue.add("job", {})));
  const free = await fillRedis(mesh);
  onTestFinished(free);

  const settings = { limiter: { max: 9, duration: HOUR_MS }, metrics: { maxDataPoints: 1 } };
  const work = (name: string) => app.worker(() => Promise.resolve(), settings, name);
  const workers = queues.map(({ name }) => work(name));
  for (const queue of queues) await waitForCounts(queue, { completed: 1 });
  await Promise.all(workers.map((worker) => worker.close()));
  for (const queue of queues) expect((await queue.getMetrics("completed")).meta.count).toBe(1);

  await free();
  for (const queue of queues.slice(-3)) {
    await queue.add("job", {});
    await new Promise((resolve) => work(queue.name).once("completed", resolve));
    expect((await queue.getMetrics("completed")).meta.count).toBe(2);
  }
  expect(app.errors).toEqual([]);
});

test("sandboxed processors and jobs that are fetched manually can add jobs", async () => {
  const [forked, threaded, manual] = [
    application("fork"),
    application("thread"),
    application("own"),
  ];
  for (const app of [forked, threaded, manual]) await app.queue().add("job", {});
  onTestFinished(await fillRedis(mesh));

  const processor = new URL("../../sdk/bullmq/adding-processor.mjs", import.meta.url);
  forked.worker(processor, { workerForkOptions: { execArgv: [] } });
  threaded.worker(processor, { useWorkerThreads: true, workerThreadsOptions: { execArgv: [] } });
  await manual.worker(null).getNextJob("token");
  await manual.queue({}, "own-next").add("next", {});
  for (const app of [forked, threaded, manual])
    await waitForCounts(app.queue({}, `${app.name}-next`), { waiting: 1 });
});

test("a handler can submit, send events and edit with a client", async () => {
  const listener = await client.submit("listener", null);
  const busy = await client.submit("busy", null, { maxAttempts: 1 });
  onTestFinished(await fillRedis(mesh));

  await startWorker({
    listener: (_, ctx) => ctx.waitForEvent("go"),
    busy: async () => {
      const { id } = await client.submit("unhandled", 1);
      await client.submitMany([{ type: "unhandled", data: 1 }], { atomic: true });
      await client.sendEvent(listener.id, "go", "now");
      return (await client.edit(id, { data: 2 })).data;
    },
  });
  expect([await busy.result(), await listener.result()]).toEqual([2, "now"]);
  await expect(client.submit("unhandled", 1)).rejects.toMatchObject(FULL);
});

test("attempts that started before Redis was full can write, and a producer cannot", async () => {
  const app = application("quiet");
  const [queue, first, last] = [app.queue(), gate(), gate()];
  const names = ["first", "adds", "adds", "last"];
  await queue.addBulk(names.map((name) => ({ name, data: {} })));
  const native = await client.submit("quiet", null, { maxAttempts: 1 });
  const next = app.queue({}, "quiet-next");
  app.worker(async ({ name }) => {
    await { first, last }[name]?.opened;
    await next.add("next", {});
  });
  await waitForCounts(queue, { active: 1 });
  await startWorker({
    quiet: () => first.opened.then(async () => (await client.submit("unhandled", 1)).id),
  });
  onTestFinished(await fillRedis(mesh));

  first.open();
  await native.result();
  await waitForCounts(queue, { completed: 3, active: 1 });
  await expect(next.add("new", {})).rejects.toMatchObject(FULL);
  last.open();
  await waitForCounts(next, { waiting: 4 });
});

/** Makes writes from a timer that belongs to no attempt. */
function batcher(): (write: () => Promise<unknown>) => Promise<unknown> {
  const batch: (() => void)[] = [];
  const timer = setInterval(() => batch.splice(0).forEach((flush) => flush()), 20);
  onTestFinished(() => clearInterval(timer));
  return (write) => new Promise((resolve) => batch.push(() => resolve(write())));
}

test("an embedded worker drains tasks that write outside their context", async () => {
  const [app, later] = [application("batch"), batcher()];
  const [queue, next] = [app.queue(), app.queue({}, "batch-next")];
  await queue.addBulk([1, 2, 3].map(() => ({ name: "job", data: {} })));
  const handles = await Promise.all(
    ["batch", "batchStep"].map((type) => client.submit(type, null, { maxAttempts: 1 })),
  );
  await holdAttempt("unrelated");
  onTestFinished(await fillRedis(mesh));

  const failed: unknown[] = [];
  app.worker(() => later(() => next.add("next", {}))).on("failed", (job) => failed.push(job));
  await waitForCounts(queue, { completed: 3, failed: 0 });
  expect([failed, app.errors]).toEqual([[], [expect.stringContaining("will start later")]]);

  const submit = () =>
    later(async () => (await client.submit("unhandled", 1)).id).catch((cause: unknown) => {
      throw new Error("the batch failed", { cause });
    });
  const batchStep: TaskHandler = (_, ctx) => ctx.step("s", submit, { maxAttempts: 1 });
  await startWorker({ batch: submit, batchStep }, 1);
  await Promise.all(handles.map((handle) => handle.result()));
  await expect(next.add("new", {})).rejects.toMatchObject(FULL);
});

test("a node's handlers can write outside their context in their first attempt", async () => {
  const submit = (type: string) =>
    client.submit(type, options, { maxAttempts: 1, delayMs: HOUR_MS });
  const handles = await Promise.all(["lazy", "lazy", "hosted", "threaded"].map(submit));
  onTestFinished(await fillRedis(mesh));

  for (const { id } of handles) {
    await client.edit(id, { delayMs: 0 });
    expect(await client.wait(id)).toMatchObject({ status: "completed", history: [{}] });
  }
});

test("a token cannot name an attempt outside its queues", async () => {
  const [own, foreign] = [await holdAttempt("mail"), await holdAttempt("foreign")];
  const { id } = await client.submit("unhandled", 1, { queue: "mail", delayMs: HOUR_MS });
  onTestFinished(await fillRedis(mesh));

  const scoped = session(mailToken);
  const task = submissionOf("unhandled", "1", { queue: "mail" });
  const connection = lazyConnection({ ...options, token: mailToken });
  onTestFinished(connection.stop);
  const submit = (request: typeof task) =>
    connection.mesh.submit(request).catch((error: unknown) => {
      throw toClientError(error);
    });
  const writes: ((writer: Writer) => Promise<unknown>)[] = [
    (writer) => submit({ ...task, writer }),
    ({ taskId, fence }) => submit({ ...task, parent: taskId, parentFence: fence }),
    (writer) => scoped.call("sendEvent", { id, name: "go", value: "1", writer }),
    (writer) => scoped.change("editTask", { id, data: "2", writer }),
    (writer) => scoped.transact(submitting("mail", writer), false),
  ];
  for (const write of writes) {
    await expect(write({ ...foreign, within: { queues: ["foreign"] } })).rejects.toMatchObject(
      FULL,
    );
    await write(own);
  }
});

test("past the reserve, attempts wait or return to their queues, and none fails", async () => {
  const [app, scheduled] = [application("past"), application("scheduled")];
  const [queue, ticks, writer] = [app.queue(), scheduled.queue(), await holdAttempt("hog")];
  await queue.add("adds", {});
  await ticks.upsertJobScheduler("tick", { every: 50, limit: 2 });
  const waits = await client.submit("submits", "waits", { maxAttempts: 1 });
  const timed = await client.submit("submits", "timed", { maxAttempts: 1, timeoutMs: 10_000 });
  const step = await client.submit("steps", null, { maxAttempts: 1 });
  const free = await fillRedis(mesh);
  onTestFinished(free);
  const [hog, large] = [session(), submitting("sink", writer, `"${"x".repeat(1e6)}"`, 7)];
  await waitFor("the reserve is used up", () =>
    hog.transact(large, false).then(() => false, isReserveExhausted),
  );

  app.worker((job) => (job.name === "adds" ? queue.add("leaf", {}) : Promise.resolve()));
  scheduled.worker(() => Promise.resolve());
  const submit = (name: string, data = 0) =>
    client.submit("unhandled", data, { queue: name, concurrencyKey: name }, { timeoutMs: 9_000 });
  const log = await startWorker({
    submits: async ({ data }) =>
      (await Promise.all([1, 2, 3].map((n) => submit(data as string, n)))).length,
    steps: (_, ctx) => ctx.step("s", async () => (await submit("step")).id, { timeoutMs: HOUR_MS }),
  });
  for (const { id } of [timed, step])
    await waitFor("it is handed back", async () =>
      JSON.stringify(await client.get(id)).includes(REDIS_FULL),
    );
  await waitForCounts(queue, { active: 1, waiting: 0, failed: 0 });
  await expect.poll(() => scheduled.errors.join()).toContain("will start later");
  expect(app.errors).toEqual([expect.stringContaining("wait for memory")]);
  expect(log.filter((message) => message.includes("wait for memory"))).toHaveLength(1);

  await free();
  await Promise.all([waits, timed, step].map((handle) => handle.result()));
  expect((await client.get(waits.id)).history).toHaveLength(1);
  const submitted = [];
  for await (const { data } of client.list({ queue: "waits" })) submitted.unshift(data);
  expect(submitted).toEqual([1, 2, 3]);
  for (const one of [queue, ticks]) await waitForCounts(one, { completed: 2, failed: 0 });
});

test("parents whose children exceed the reserve let them run in their only slot", async () => {
  const parents = await Promise.all(
    [1, 2].map(() => client.submit("parent", null, { maxAttempts: 1 })),
  );
  onTestFinished(await fillRedis(mesh));

  const started: string[] = [];
  const parent: TaskHandler = async (_, ctx) => {
    for (let key = 0; key < 14; key++)
      await ctx.submit("child", "x".repeat(900_000), { key: `${key}` });
  };
  await startWorker({ parent, child: ({ id }) => started.push(id) }, 1);
  const tasks = await Promise.all(parents.map(({ id }) => client.wait(id)));
  expect(tasks.map(({ status }) => status)).toEqual(["completed", "completed"]);
  expect(JSON.stringify(tasks)).toContain(REDIS_FULL);
  await waitFor("every child has started", () => new Set(started).size === 28);
  expect(started).toHaveLength(28);
});
