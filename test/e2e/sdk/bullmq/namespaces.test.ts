// Runs two applications with the same queue names on one mesh.
import { once } from "node:events";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { writeJson } from "../../../../src/sdk/bullmq/changes.js";
import { openQueue } from "../../../../src/sdk/bullmq/factory.js";
import { meshQueueName, taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { Session } from "../../../../src/sdk/bullmq/session.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { TestTokens } from "../../../support/tokens.js";
import { waitFor } from "../../../support/wait-for.js";

const HOUR_MS = 3_600_000;
const tokens = new TestTokens();
const scopedToken = tokens.add("scoped", `operate:${meshQueueName("scoped", "bull", "billing")}`);
let mesh: TestMesh;

beforeAll(async () => {
  mesh = await startMesh({ nodes: 1, tokens });
});
afterAll(async () => {
  await mesh.close();
  tokens.remove();
});

function application(
  namespace?: string,
  { token = tokens.admin, connection = {}, timeoutMs = 60_000 } = {},
) {
  const nodes = mesh.addressOf("n1");
  const backend = taskmeshBackend({ nodes, token, namespace, timeoutMs });
  const options = { connection };
  const track = <T extends { close(): Promise<void> }>(object: T): T => {
    onTestFinished(() => object.close());
    return object;
  };
  const ran: unknown[] = [];
  const processor = ({ data }: { data: unknown }) => Promise.resolve(ran.push(data));
  return {
    ran,
    queue: (name: string) => track(new Queue(name, options, backend)),
    worker: (name: string, autorun = true) =>
      track(new Worker(name, processor, { ...options, autorun }, backend)),
    events: (name: string) => track(new QueueEvents(name, options, backend)),
    flows: () => track(new FlowProducer(options, backend)),
  };
}

test("applications in different namespaces share nothing", async () => {
  const apps = await Promise.all(
    [undefined, "billing", "shop"].map(async (namespace) => {
      const [app, data] = [application(namespace), namespace ?? "none"];
      const [queue, events] = [app.queue("mail"), app.events("mail")];
      const results: unknown[] = [];
      events.on("completed", ({ jobId }) => results.push(jobId));
      await events.waitUntilReady();
      const { id } = await queue.add("numbered", data, { deduplication: { id: "same" } });
      await queue.add("named", data, { jobId: "same" });
      const children = [{ name: "child", queueName: "pay", data }];
      await app.flows().add({ name: "parent", queueName: "mail", data, children });
      await queue.upsertJobScheduler("same", { every: HOUR_MS }, { data });
      return { ...app, queue, data, id, results };
    }),
  );
  const [, billing, shop] = apps;
  expect(apps.map(({ id }) => id)).toEqual(["1", "1", "1"]);
  await shop.queue.setGlobalConcurrency(1);
  expect(await billing.queue.getGlobalConcurrency()).toBeNull();
  await shop.queue.obliterate();

  const remaining = apps.filter((app) => app !== shop);
  for (const app of remaining) for (const name of ["mail", "pay"]) app.worker(name);
  for (const { ran, data, results } of remaining) {
    await waitFor("the application's jobs have run", () => results.length >= 4);
    expect([ran, new Set(results).size]).toEqual([Array.from({ length: 5 }, () => data), 4]);
  }
  expect([shop.results, await shop.queue.getJobSchedulersCount()]).toEqual([[], 0]);
});

test("meshQueueName names a namespace's queue for a token and for other clients", async () => {
  const app = application("billing", { token: scopedToken });
  const queue = meshQueueName("scoped", undefined, "billing");
  await app.flows().add({ name: "job", queueName: "scoped", data: "flow" });
  const worker = app.worker("scoped");
  await once(worker, "completed");
  const data = { name: "job", data: "submitted" };
  await mesh.http.submit({ type: `bullmq:${queue}`, queue, data });

  await waitFor("both jobs have run", () => app.ran.length === 2);
  expect(app.ran).toEqual(["flow", "submitted"]);
});

test("a namespace changes no other name, and cannot collide with one", () => {
  const released = [meshQueueName("mail"), meshQueueName("mail", "billing")];
  expect(released).toEqual(["mail", "billing.mail-68cf6e39"]);
  expect(released).not.toContain(meshQueueName("mail", "bull", "billing"));
  expect(() => taskmeshBackend({ nodes: "localhost:1", namespace: "a.b" })).toThrow(
    "namespace must be",
  );
});

const REJECTED = /belongs to the Redis .*TASKMESH_BULLMQ_NAMESPACE=_default/;

test.for([{ db: 1 }, { port: 6380 }, { url: "redis://other" }])(
  "an application on %o is rejected until it names its namespace",
  async (connection) => {
    const name = `owned-${Object.keys(connection).join()}`;
    await application().queue(name).add("job", "first");
    await application("", { connection: { host: "127.0.0.1" } })
      .queue(name)
      .add("job", "first");

    const second = application(undefined, { connection });
    const worker = second.worker(name).on("error", () => undefined);
    const errors = await Promise.all(
      [worker, second.events(name)].map((one) => once(one, "error")),
    );
    expect(errors.map(String)).toEqual(errors.map(() => expect.stringMatching(REJECTED) as string));
    for (const call of [
      () =>
        second
          .worker(name, false)
          .on("error", () => undefined)
          .run(),
      () => worker.waitUntilReady(),
      () => second.queue(name).add("job", "second"),
      () => second.queue(name).getJobs(),
      () => second.flows().add({ name: "job", queueName: name }),
    ])
      await expect(call()).rejects.toThrow(REJECTED);

    expect(worker.isRunning()).toBe(false);

    const same = application("_default", { connection });
    same.worker(name);
    await waitFor("the stored jobs have run", () => same.ran.length === 2);
    expect([same.ran, second.ran]).toEqual([["first", "first"], []]);
  },
);

test("a reader is rejected once another application has taken the queue", async () => {
  const other = application("", { connection: { db: 1 } });
  const [queue, events] = [other.queue("early"), other.events("early")];
  const seen: unknown[] = [];
  events.on("added", (event) => seen.push(event));
  await Promise.all([queue.count(), events.waitUntilReady()]);

  const [error] = await Promise.all([
    once(events, "error"),
    application().queue("early").add("job", {}),
  ]);

  expect([String(error), seen]).toEqual([expect.stringMatching(REJECTED), []]);
  await expect(queue.getJobs()).rejects.toThrow(REJECTED);
});

test("of two applications that start together, only one gets the queue", async () => {
  const add = (namespace: string) =>
    Promise.allSettled(
      [1, 2].map((db) =>
        application(namespace, { connection: { db } }).queue("race").add("job", db),
      ),
    );
  expect((await add("")).map(({ status }) => status).sort()).toEqual(["fulfilled", "rejected"]);
  expect((await add("one")).map(({ status }) => status)).toEqual(["fulfilled", "fulfilled"]);
});

test("a queue belongs to the database that release 0.6 has recorded", async () => {
  const session = new Session({ nodes: mesh.addressOf("n1"), token: tokens.admin });
  onTestFinished(session.acquire());
  const stored = openQueue(session, "upgraded");
  await stored.transact([writeJson(stored.variable("bullmq-database"), 2)]);
  const add = (db: number) =>
    application("", { connection: { host: "cache", db } })
      .queue("upgraded")
      .add("job", {});

  await expect(add(1)).rejects.toThrow("belongs to the Redis database 2, not cache:6379/1");
  await add(2);
});

test("an obliterated queue keeps its owner while that uses it", async () => {
  const first = application();
  const [queue, worker] = [first.queue("wiped"), first.worker("wiped")];
  const addOther = () =>
    application("", { connection: { db: 1 } })
      .queue("wiped")
      .add("job", {});
  await worker.waitUntilReady();
  await queue.obliterate();
  await expect(addOther()).rejects.toThrow(REJECTED);

  await worker.close();
  await waitFor("the worker has left", async () => (await queue.getWorkersCount()) === 0);
  await queue.obliterate();
  await queue.add("job", {});
  await expect(addOther()).rejects.toThrow(REJECTED);
  await queue.obliterate();
  await addOther();
});

// It stops the mesh, so it runs last.
test("waitUntilFinished waits out an outage, and throws once its queue is closed", async () => {
  const app = application("", { timeoutMs: 200 });
  const [queue, closed, events] = [app.queue("outage"), app.queue("outage"), app.events("outage")];
  const jobs = await Promise.all([queue.add("job", {}), closed.add("job", {})]);
  await Promise.all([events.waitUntilReady(), queue.waitUntilReady()]);
  await mesh.stopNode("n1");

  const late = app.events("outage").on("error", () => undefined);
  const worker = app.worker("outage").on("error", () => undefined);
  const waits = [events, late].map((one) => jobs[0].waitUntilFinished(one));
  const abandoned = jobs[1].waitUntilFinished(events).catch(String);
  await expect(jobs[0].waitUntilFinished(events, 500)).rejects.toThrow("timed out");
  await Promise.all([closed.close(), once(worker, "error")]);
  expect(await abandoned).toMatch(/^Error/);
  await mesh.startNode("n1");

  expect(await Promise.all(waits)).toEqual([1, 1]);
});
