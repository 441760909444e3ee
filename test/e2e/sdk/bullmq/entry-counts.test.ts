// Counts the log entries and messages of BullMQ programs. The margins cover the mesh's own occasional entries.
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { Duplex } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { setDefaultBackendFactory } from "bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { ExternalWorker } from "../../../../src/node/relay/external-worker.js";
import { MeshCalls } from "../../../../src/rpc/calls/mesh-calls.js";
import { newOperation } from "../../../../src/rpc/transport/operation-id.js";
import type { QueryResult } from "../../../../src/gen/mesh/v1/query.js";
import { PAGE_SIZE } from "../../../../src/sdk/bullmq/bulk-changes.js";
import { taskmeshBackend } from "../../../../src/sdk/bullmq/index.js";
import { Session } from "../../../../src/sdk/bullmq/session.js";
import { startRelay } from "../../../support/faulty-relay.js";
import { startMesh, type TestMesh } from "../../../support/start-mesh.js";
import { transaction } from "../../../support/transactions.js";
import { waitFor } from "../../../support/wait-for.js";
import { Application, HOUR_MS, type TestWorker, waitForCounts } from "./application.js";

const JOBS = 150;
const REPETITIONS = 20;
let mesh: TestMesh;

beforeAll(async () => {
  mesh = await startMesh();
});
afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await mesh.close();
});

async function followerAddress(): Promise<string> {
  return mesh.addressOf((await mesh.http.cluster()).leader?.id === "n1" ? "n2" : "n1");
}

async function openAtFollower(name: string): Promise<Application> {
  return openAt(await followerAddress(), name);
}

function openAt(address: string, name: string): Application {
  setDefaultBackendFactory(taskmeshBackend({ nodes: [address], timeoutMs: 60_000 }));
  const app = new Application(name, { host: "127.0.0.1", port: 0 });
  onTestFinished(() => app.close());
  return app;
}

async function entriesPerJob(work: () => Promise<unknown>, jobs = JOBS): Promise<number> {
  const before = await mesh.http.cluster();
  await work();
  return ((await mesh.http.cluster()).commitIndex - before.commitIndex) / jobs;
}

const completion = (worker: TestWorker) => once(worker, "completed");

test("a job of a backlog takes one entry, and its worker moves to the leader", async () => {
  const app = await openAtFollower("backlog");
  const queue = app.queue();
  const jobs = await queue.addBulk(Array.from({ length: JOBS }, () => ({ name: "job", data: {} })));
  const started: unknown[] = [];

  const entries = await entriesPerJob(async () => {
    const worker = app.worker((job) => Promise.resolve(started.push(job.id)), { name: "busy" });
    while (started.length < JOBS) await completion(worker);
  });

  expect(Math.abs(entries - 1)).toBeLessThan(0.15);
  expect(started).toEqual(jobs.map(({ id }) => id));
  await waitFor("the worker is attached to the leader", async () => {
    await queue.add("job", {});
    const [{ leader }, workers] = await Promise.all([mesh.http.cluster(), mesh.http.workers()]);
    return workers.some(
      ({ id, attachedBy }) => id.startsWith("busy~") && attachedBy === leader?.id,
    );
  });
});

test("no job is active unless getNextJob has returned it", async () => {
  // The worker's stream takes a slow link to a follower, so the calls to the leader overtake it.
  const port = Number((await followerAddress()).split(":")[1]);
  const relay = await startRelay(port, { roundTripMs: 60 });
  const app = openAt(`127.0.0.1:${relay.port}`, "manual");
  const [queue, worker] = [app.queue(), app.worker(null)];

  await worker.getNextJob("token", { block: false });
  await queue.addBulk(["a", "b"].map((name) => ({ name, data: {} })));
  const afterEmptyFetch = await queue.getJobCounts("active", "waiting");
  await (await worker.getNextJob("token")).moveToCompleted(1, "token", false);
  const afterCompletion = await queue.getJobCounts("active", "waiting");

  expect([afterEmptyFetch, afterCompletion]).toMatchObject([
    { active: 0, waiting: 2 },
    { active: 0, waiting: 1 },
  ]);
});

test("a worker closes without returning the job that it has completed, and is never lost", async () => {
  const app = await openAtFollower("closed");
  const worker = app.worker(() => Promise.resolve(), { name: "closed" });
  await Promise.all([completion(worker), app.queue().add("job", {})]);
  const states = new Set<string>();
  const received = vi.spyOn(ExternalWorker.prototype, "onMessage");
  onTestFinished(() => received.mockRestore());

  await worker.close();
  await waitFor("the worker is gone", async () => {
    const listed = (await mesh.http.workers()).find(({ id }) => id.startsWith("closed~"));
    if (listed !== undefined) states.add(listed.state);
    return listed === undefined;
  });

  expect(states).not.toContain("lost");
  expect(received.mock.calls.map(([{ $case }]) => $case)).not.toContain("reports");
});

test("a job on an idle queue takes two entries", async () => {
  const app = await openAtFollower("idle");
  const [queue, worker] = [app.queue(), app.worker(() => Promise.resolve())];

  const entries = await entriesPerJob(async () => {
    for (let count = 0; count < JOBS; count += 1)
      await Promise.all([completion(worker), queue.add("job", {})]);
  });

  expect(Math.abs(entries - 2)).toBeLessThan(0.15);
});

test("with 40 queues, a lone job with an ID takes three entries, no read and no proof of liveness", async () => {
  const app = await openAtFollower("many");
  const names = Array.from({ length: 40 }, (_, index) => `many-${index}`);
  const queues = names.map((name) => app.queue({}, name));
  const workers = names.map((name) => app.worker(() => sleep(100), { concurrency: 5 }, name));
  const runJob = (index: number) =>
    Promise.all([
      completion(workers[index]),
      queues[index].add("job", {}, { jobId: randomUUID(), removeOnComplete: 1_000 }),
    ]);
  await Promise.all(names.map((_, index) => runJob(index)));
  // The nodes run in this process too, so the presence streams are told apart by their worker IDs.
  const writes = vi.spyOn(Duplex.prototype, "write");
  onTestFinished(() => writes.mockRestore());
  const countSent = (rpc: RegExp, text = "") =>
    writes.mock.contexts.filter(
      (stream, call) =>
        rpc.test(
          (stream as { sentHeaders?: Record<string, string> }).sentHeaders?.[":path"] ?? "",
        ) && (writes.mock.calls[call][0] as Buffer).includes(text),
    ).length;
  const startMs = performance.now();

  const entries = await entriesPerJob(async () => {
    for (const index of names.keys()) await runJob(index);
  }, names.length);

  expect(entries).toBeLessThan(3.3);
  expect(countSent(/\/(GetQueue|StreamQueueReads)$/) / names.length).toBeLessThan(0.1);
  // Four keepalives and three pings. The limit is 1.5 per job for a process that runs ten jobs a second.
  const perSecond =
    (countSent(/\/Work$/) + countSent(/\/Hold$/, "~")) / ((performance.now() - startMs) / 1_000);
  expect(perSecond).toBeGreaterThan(0);
  expect(perSecond).toBeLessThan(15);
});

/** Counts the calls that clients make, and the log entries, for each repetition of `work`. */
async function costOf(work: (index: number) => Promise<unknown>): Promise<object> {
  const calls = vi.spyOn(MeshCalls.prototype, "call");
  const before = await mesh.http.cluster();
  calls.mockClear();
  for (let index = 0; index < REPETITIONS; index += 1) await work(index);
  const counts: Record<string, number> = {};
  for (const [name] of calls.mock.calls) counts[name] = (counts[name] ?? 0) + 1;
  calls.mockRestore();
  counts["entries"] = (await mesh.http.cluster()).commitIndex - before.commitIndex;
  return Object.fromEntries(
    Object.entries(counts)
      .map(([name, count]) => [name, Math.round(count / REPETITIONS)] as const)
      .filter(([, count]) => count > 0),
  );
}

test("a call for one job takes one entry if it writes, and reads first only to change data", async () => {
  const queue = (await openAtFollower("single")).queue();
  const jobs = await queue.addBulk(
    Array.from({ length: REPETITIONS }, (_, index) => ({
      name: "job",
      data: {},
      opts: { jobId: index % 2 === 0 ? `own-${index}` : undefined },
    })),
  );
  await Promise.all(jobs.map((job) => job.log("line")));
  const write = { transact: 1, entries: 1 };

  expect(await costOf((n) => queue.getJobLogs(jobs[n].id ?? ""))).toEqual({ queryQueue: 1 });
  expect(await costOf((n) => jobs[n].getChildrenValues())).toEqual({ queryQueue: 1 });
  expect(await costOf((n) => jobs[n].updateData(n))).toEqual({ ...write, queryQueue: 1 });
  expect(await costOf((n) => jobs[n].changePriority({ priority: 2 }))).toEqual(write);
  expect(await costOf(() => queue.add("job", {}, { jobId: "own-0" }))).toEqual(write);
  expect(await costOf((n) => jobs[n].remove())).toEqual(write);
  expect(await queue.count()).toBe(0);
});

test("concurrent removals read nothing, and a change of a flow reads once", async () => {
  const app = await openAtFollower("removals");
  const [queue, job] = [app.queue(), { name: "job", queueName: app.name, data: {} }];
  const jobs = await queue.addBulk(Array.from({ length: 2 * REPETITIONS }, () => job));
  const flows = await app
    .flows()
    .addBulk(Array.from({ length: REPETITIONS }, () => ({ ...job, children: [job, job] })));
  const write = { transact: 1, entries: 1 };
  const readAndWrite = { queryQueue: 1, ...write };

  expect(await costOf(() => Promise.all(jobs.splice(0, 2).map((one) => one.remove())))).toEqual(
    write,
  );
  expect(await costOf(async (n) => flows[n].children?.[0].job.removeChildDependency())).toEqual(
    readAndWrite,
  );
  expect(await costOf((n) => flows[n].job.removeUnprocessedChildren())).toEqual(readAndWrite);
  expect(await queue.getWaitingCount()).toBe(2 * REPETITIONS);
});

test("an attempt that is retried takes one entry, like one that completes", async () => {
  const app = await openAtFollower("retried");
  const [jobs, attempts] = [10, 5];
  const added = await app
    .queue()
    .addBulk(Array.from({ length: jobs }, () => ({ name: "job", data: {}, opts: { attempts } })));
  const started: unknown[] = [];

  const entries = await entriesPerJob(async () => {
    const worker = app.worker(({ id, attemptsMade }) => {
      started.push(id);
      return attemptsMade + 1 < attempts ? Promise.reject(new Error("again")) : Promise.resolve();
    });
    while (started.length < jobs * attempts) await completion(worker);
  }, jobs * attempts);

  expect(entries).toBeLessThan(1.3);
  expect(started).toEqual(Array.from({ length: attempts }, () => added.map(({ id }) => id)).flat());
});

test("a retried job has the priority that another process has given it", async () => {
  const queue = (await openAtFollower("reprioritized")).queue();
  const app = await openAtFollower("reprioritized");
  await queue.addBulk([
    { name: "a", data: {}, opts: { attempts: 2 } },
    { name: "b", data: {}, opts: { priority: 3 } },
    { name: "c", data: {}, opts: { priority: 7 } },
  ]);
  const started: string[] = [];

  const worker = app.worker(async (job) => {
    if (started.push(job.name) > 1) return;
    await (await queue.getJob(job.id ?? ""))?.changePriority({ priority: 5 });
    throw new Error("later");
  });
  while (started.length < 4) await completion(worker);

  expect(started).toEqual(["a", "b", "a", "c"]);
});

test("pause and resume each take one call and one entry, which holds their event", async () => {
  const app = await openAtFollower("paused");
  const [queue, events] = [app.queue(), await app.events()];
  const seen: string[] = [];
  for (const name of ["paused", "resumed"] as const) events.on(name, () => seen.push(name));

  const cost = await costOf(() => queue.pause().then(() => queue.resume()));

  expect(cost).toEqual({ pauseQueue: 1, resumeQueue: 1, entries: 2 });
  const expected = Array.from({ length: REPETITIONS }, () => ["paused", "resumed"]).flat();
  await expect.poll(() => seen).toEqual(expected);
});

test("a notice is published once, and not with the pause of a queue that runs a job", async () => {
  const app = await openAtFollower("notices");
  const [queue, events] = [app.queue(), await app.events()];
  const seen: string[] = [];
  for (const name of ["active", "paused", "resumed"] as const)
    events.on(name, () => seen.push(name));
  const session = new Session({ nodes: [mesh.addressOf("n1")] });
  onTestFinished(session.acquire());
  const notice = JSON.stringify([{ event: "resumed" }]);
  const resume = { name: "notices", notice, operation: newOperation(Date.now()) };

  const responses = await Promise.all([1, 2].map(() => session.call("resumeQueue", resume)));
  await queue.add("job", {});
  await app.worker(null).getNextJob("token");
  responses.push(await session.change("pauseQueue", { name: "notices", notice }));
  await queue.pause();

  expect(responses.map(({ published }) => published)).toEqual([true, true, false]);
  await expect.poll(() => seen).toEqual(["resumed", "active", "paused"]);
});

test("obliterating a small queue takes one entry after BullMQ's pause", async () => {
  const app = await openAtFollower("small");
  const queues = Array.from({ length: REPETITIONS }, (_, index) => app.queue({}, `small-${index}`));
  for (const queue of queues) {
    await queue.setGlobalConcurrency(2);
    await queue.add("job", {}, { deduplication: { id: "key" } });
  }

  const cost = await costOf((index) => queues[index].obliterate());

  const reads = { queryQueue: 1, getQueue: 1, listWorkers: 1 };
  expect(cost).toEqual({ pauseQueue: 1, ...reads, transact: 1, entries: 2 });
  const [queue] = queues;
  expect([await queue.isPaused(), await queue.getGlobalConcurrency()]).toEqual([false, null]);
  expect(await queue.add("job", {}, { deduplication: { id: "key" } })).toMatchObject({ id: "1" });
  expect(await queue.getWaitingCount()).toBe(1);
});

test("a resent transaction does not reset its queue again", async () => {
  const queue = (await openAtFollower("resent")).queue();
  const session = new Session({ nodes: [mesh.addressOf("n1")] });
  onTestFinished(session.acquire());
  const transactions = [transaction("resent", [], { resets: "rate" })];
  const request = { transactions, session: randomUUID(), sequence: 1, settledThrough: 0 };
  const isPausedAfterCall = async (): Promise<boolean> => {
    await queue.pause();
    await session.call("transact", request);
    return queue.isPaused();
  };

  expect([await isPausedAfterCall(), await isPausedAfterCall()]).toEqual([false, true]);
});

test("a bulk call takes one entry per page, and reads no job", async () => {
  const app = await openAtFollower("bulk");
  const queue = app.queue();
  const jobs = 2 * PAGE_SIZE + 1;
  const fill = (delay = 0) =>
    queue.addBulk(Array.from({ length: jobs }, () => ({ name: "job", data: {}, opts: { delay } })));
  const failAll = async (): Promise<void> => {
    const worker = app.worker(() => Promise.reject(new Error("failed")), { concurrency: 200 });
    await waitForCounts(queue, { failed: jobs });
    await worker.close();
  };
  const queries = vi.spyOn(Session.prototype, "query");
  const transactions = vi.spyOn(Session.prototype, "transact");
  onTestFinished(() => void vi.restoreAllMocks());
  const transactionsOf = async (call: () => Promise<unknown>): Promise<number> => {
    vi.clearAllMocks();
    const entries = await entriesPerJob(call, 1);
    const results = await Promise.all(
      queries.mock.results.map(({ value }) => value as Promise<QueryResult[]>),
    );
    expect(results.flat().flatMap(({ tasks }) => tasks).length).toBeLessThanOrEqual(100);
    expect(entries).toBeLessThanOrEqual(transactions.mock.calls.length + 5);
    return transactions.mock.calls.length;
  };

  await fill(HOUR_MS);
  const promoteJobs = await transactionsOf(() => queue.promoteJobs());
  await failAll();
  const retryJobs = await transactionsOf(() => queue.retryJobs());
  const drain = await transactionsOf(() => queue.drain());
  await fill();
  const clean = await transactionsOf(() => queue.clean(0, 0, "wait"));
  await fill();
  const obliterate = await transactionsOf(() => queue.obliterate());

  // Besides the pages: the prioritized jobs, the event, and the seven other states and the variables.
  expect({ promoteJobs, retryJobs, drain, clean, obliterate }).toEqual({
    promoteJobs: 3,
    retryJobs: 3,
    drain: 4,
    clean: 4,
    obliterate: 11,
  });
});

test("only BullMQ serializes and parses a job's data, and only its worker decodes it", async () => {
  const app = await openAtFollower("records");
  const [queue, worker] = [app.queue(), app.worker(({ data }) => Promise.resolve(typeof data))];
  const marker = randomUUID();
  const records = Array.from({ length: 2_000 }, (_, id) => ({ id, marker }));
  await Promise.all([completion(worker), queue.add("job", {})]);
  // The nodes run in this thread too.
  const spies = {
    serialized: vi.spyOn(JSON, "stringify"),
    parsed: vi.spyOn(JSON, "parse"),
    decoded: vi.spyOn(Buffer.prototype as Buffer, "toString"),
    decodedStrictly: vi.spyOn(TextDecoder.prototype, "decode"),
  };
  // json-text.ts has its own reference to JSON.parse, but lists the keys of every object that it has parsed.
  const walked = vi.spyOn(Object, "keys");
  onTestFinished(() => void vi.restoreAllMocks());
  const isFirstRecord = (one: { id?: unknown; marker?: unknown }): boolean =>
    one.marker === marker && one.id === 0;
  const hasData = (text: unknown): boolean => typeof text === "string" && text.includes(marker);

  await Promise.all([completion(worker), queue.add("job", records)]);

  const texts = [...spies.decoded.mock.results, ...spies.decodedStrictly.mock.results];
  expect({
    serialized: spies.serialized.mock.results.filter(({ value }) => hasData(value)).length,
    parsed: spies.parsed.mock.calls.filter(([text]) => hasData(text)).length,
    validatedByParsing: walked.mock.calls.filter(([one]) => isFirstRecord(one)).length,
    decoded: texts.filter(({ value }) => hasData(value)).length,
  }).toEqual({ serialized: 1, parsed: 1, validatedByParsing: 0, decoded: 1 });
});
