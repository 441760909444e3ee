// Imports queues that BullMQ wrote to Redis, and reads and runs them with BullMQ on the mesh.
import { type Job, type Processor, Queue, Worker } from "bullmq";
import * as bullmq6 from "bullmq";
import * as bullmq5 from "bullmq5";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import type { ImportReport } from "../../../src/migration/one-queue/importer.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { buildCli, cli } from "../../support/built-cli.js";

const HOUR_MS = 3_600_000;
const SLOW = { timeout: 120_000 };
const POLL = { timeout: 30_000 };
/** Half a day from now, so that it never fires during a test. */
const DAILY = { pattern: `0 ${(new Date().getUTCHours() + 12) % 24} * * *`, tz: "UTC" };

let mesh: TestMesh;
let queueCount = 0;
let name = "";

beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1 });
}, 120_000);
afterAll(() => mesh.close(), 60_000);
beforeEach(() => {
  queueCount += 1;
  name = `{mail ${queueCount}}`;
});

function closeAfterTest<T extends { close(): Promise<void> }>(resource: T): T {
  onTestFinished(() => resource.close());
  return resource;
}

const redisOptions = () => ({ connection: { url: mesh.redis.url } });
const backend = () => taskmeshBackend({ gateway: mesh.http.url });
const meshQueue = () => closeAfterTest(new Queue(name, redisOptions(), backend()));
const meshWorker = (processor: Processor) =>
  closeAfterTest(new Worker(name, processor, redisOptions(), backend()));
const runCommand = (...extraArgs: string[]) =>
  cli(["import", "bullmq", mesh.redis.url, "--queue", name, "--url", mesh.http.url, ...extraArgs]);
const skipReasons = ({ left }: ImportReport): string => Object.keys(left).sort().join("\n");

async function runImport(...extraArgs: string[]): Promise<ImportReport> {
  const { code, stdout, stderr } = await runCommand("--backend", "--json", ...extraArgs);
  const report = JSON.parse(stdout) as ImportReport;
  const isIncomplete = skipReasons(report) !== "" && !extraArgs.includes("--dry-run");
  expect(code, stderr).toBe(Number(isIncomplete));
  return report;
}

/** What an application can observe of a job that has not finished. */
async function observableState(job: Job | undefined): Promise<unknown> {
  if (job === undefined) return undefined;
  const { id, opts, timestamp, delay, priority, progress, repeatJobKey } = job;
  const { attemptsMade, attemptsStarted, failedReason, stacktrace } = job;
  return {
    ...{
      id,
      name: job.name,
      data: job.data as unknown,
      opts,
      timestamp,
      delay,
      priority,
      progress,
    },
    ...{ attemptsMade, attemptsStarted, failedReason, stacktrace, repeatJobKey },
    state: await job.getState(),
  };
}

/** Runs the next job on Redis. Pauses the queue, since disconnecting is asynchronous. */
async function runNext(queue: Queue, error?: Error): Promise<void> {
  await queue.resume();
  const worker = new Worker(name, null, { ...redisOptions(), lockDuration: HOUR_MS });
  const job = await worker.getNextJob("token");
  await job.updateProgress({ row: 7 });
  await (error ? job.moveToFailed(error, "token") : job.moveToCompleted("done", "token", false));
  await worker.close();
  await queue.pause();
}

describe.each([
  // The calls below have the same signatures in both versions.
  ["5", bullmq5 as unknown as typeof bullmq6],
  ["6", bullmq6],
])("BullMQ %s", SLOW, (_version, source) => {
  test("jobs and schedulers look the same on the mesh, and then run there", async () => {
    const redisQueue = closeAfterTest(new source.Queue(name, redisOptions()));
    await redisQueue.add("done", {}, { deduplication: { id: "throttled", ttl: HOUR_MS } });
    await runNext(redisQueue);
    await redisQueue.add("retried", {}, { jobId: "retried", attempts: 3, backoff: HOUR_MS });
    await runNext(redisQueue, new Error("once"));
    await redisQueue.add("urgent", [], {
      priority: 2,
      keepLogs: 3,
      telemetry: { metadata: "trace" },
    });
    await redisQueue.add("https://example.com/a", { text: "é😀\n" }, { removeOnComplete: 100 });
    await redisQueue.add("unique", null, { deduplication: { id: "unique" } });
    await (await redisQueue.add("edited", 1)).updateData(2);
    await redisQueue.add("large number", 2 ** 60, { priority: 3 });
    const later = await redisQueue.add("later", {}, { delay: HOUR_MS });
    await redisQueue.upsertJobScheduler("daily", DAILY, { data: { a: 1 }, opts: { keepLogs: 2 } });
    const offset = (Date.now() + HOUR_MS / 2) % HOUR_MS || 1;
    await redisQueue.upsertJobScheduler(
      "hourly",
      { every: HOUR_MS, offset, limit: 5 },
      { name: "tick" },
    );
    await redisQueue.setGlobalConcurrency(4);
    const jobs = await redisQueue.getJobs(["waiting", "prioritized", "delayed"]);
    const before = await Promise.all(jobs.map(observableState));
    const schedulers = await redisQueue.getJobSchedulers();

    const report = await runImport();
    expect([report.tasks, report.schedules, report.left, report.omitted]).toEqual([
      9,
      2,
      {},
      { "completed; finished jobs are not imported": 1 },
    ]);
    expect(await runImport("--drain")).toEqual(report);

    expect([await redisQueue.count(), await redisQueue.getJobSchedulersCount()]).toEqual([0, 0]);
    const queue = meshQueue();
    const found = await Promise.all(jobs.map(({ id = "" }) => queue.getJob(id)));
    expect(await Promise.all(found.map(observableState))).toEqual(before);
    expect(await queue.getJobSchedulers()).toEqual(schedulers);
    expect([await queue.count(), await queue.getGlobalConcurrency()]).toEqual([9, 4]);
    const { tasks } = await mesh.http.expectOk<{ tasks: { runAt: string }[] }>(
      "GET",
      "/tasks?status=scheduled&limit=100",
    );
    expect(tasks.map(({ runAt }) => Date.parse(runAt))).toEqual(
      expect.arrayContaining([later.timestamp + HOUR_MS, ...schedulers.map(({ next }) => next)]),
    );
    const addDuplicate = async (id: string) =>
      (await queue.add("x", {}, { deduplication: { id } })).id;
    expect([await addDuplicate("throttled"), await addDuplicate("unique")]).toEqual(["1", "5"]);
    expect(Number((await queue.add("new", {})).id)).toBeGreaterThan(Number(later.id));

    const ran: string[] = [];
    meshWorker((job) => Promise.resolve(ran.push(`${job.name} ${job.attemptsMade}`)));
    const names = ["https://example.com/a", "unique", "edited", "new", "urgent", "large number"];
    await expect.poll(() => ran, POLL).toEqual(names.map((one) => `${one} 0`));
    await queue.promoteJobs();
    await expect
      .poll(() => ran, POLL)
      .toEqual(expect.arrayContaining(["retried 1", "later 0", "daily 0", "tick 0"]));
    for (const { key, next = 0 } of schedulers) {
      expect(await queue.getJobScheduler(key)).toMatchObject({
        next: expect.toSatisfy((atMs: number) => atMs >= next + HOUR_MS) as unknown,
      });
    }
  });
});

test("a rerun does not repeat jobs that have run or been removed", SLOW, async () => {
  const redisQueue = closeAfterTest(new Queue(name, redisOptions()));
  for (const removeOnComplete of [true, false]) {
    await redisQueue.add("numbered", {}, { removeOnComplete });
    await redisQueue.add("named", {}, { removeOnComplete, jobId: `named-${removeOnComplete}` });
  }
  await redisQueue.add("removed", {}, { jobId: "removed", delay: HOUR_MS });
  await runImport();
  const queue = meshQueue();
  await queue.remove("removed");
  let runs = 0;
  const worker = meshWorker(() => Promise.resolve((runs += 1)));
  await expect.poll(() => runs, POLL).toBe(4);
  await worker.close();

  expect(skipReasons(await runImport())).toContain("has been removed");

  expect(await queue.count()).toBe(0);
});

test("--failed runs a failed job again, and a repeatable job keeps its rule", SLOW, async () => {
  const redisQueue = closeAfterTest(new Queue(name, redisOptions()));
  await redisQueue.add("failed", {});
  await runNext(redisQueue, new Error("once"));
  await closeAfterTest(new bullmq5.Queue(name, redisOptions())).add("old", {}, { repeat: DAILY });

  const report = await runImport("--failed", "--drain");

  expect([report.tasks, report.schedules, report.left]).toEqual([2, 1, {}]);
  const queue = meshQueue();
  expect(await observableState(await queue.getJob("1"))).toMatchObject({
    state: "waiting",
    attemptsMade: 0,
  });
  expect(await queue.getJobSchedulers()).toMatchObject([{ name: "old", ...DAILY }]);
});

test("a job with 16 MiB of data is imported, and a larger one stays", SLOW, async () => {
  const data = "x".repeat(16 * 2 ** 20 - 2);
  const redisQueue = closeAfterTest(new Queue(name, redisOptions()));
  await redisQueue.add("large", data, { jobId: "large" });
  await redisQueue.add("larger", "x".repeat(17_000_000));

  const report = await runImport("--drain");

  expect([report.tasks, await redisQueue.count()]).toEqual([1, 1]);
  expect(skipReasons(report)).toContain("bytes");
  expect((await meshQueue().getJob("large"))?.data === data).toBe(true);
});

test("jobs that the backend cannot import are reported and stay in Redis", SLOW, async () => {
  const redisQueue = closeAfterTest(new Queue(name, redisOptions()));
  const queue = meshQueue();
  await queue.add("new", {});
  await queue.add("new", {}, { jobId: "taken" });
  await queue.upsertJobScheduler("taken", DAILY, { data: { new: true } });
  await redisQueue.add("old", {});
  await redisQueue.add("old", {}, { jobId: "taken" });
  await (await redisQueue.add("old", {}, { jobId: "logged", lifo: true })).log("line");
  await redisQueue.upsertJobScheduler("taken", DAILY);
  const node = { name: "flow", queueName: name };
  await closeAfterTest(new bullmq6.FlowProducer(redisOptions())).add({ ...node, children: [node] });
  const count = await redisQueue.count();

  for (const flags of [["--dry-run"], []]) {
    const report = await runImport("--drain", ...flags);
    expect([report.tasks, report.schedules]).toEqual([0, 0]);
    for (const reason of [
      "belongs to another job",
      "would lose its logs;",
      "already has a scheduler",
      "part of a flow",
    ])
      expect(skipReasons(report).toLowerCase()).toContain(reason.toLowerCase());
  }
  expect([await redisQueue.count(), await queue.count()]).toEqual([count, 3]);

  const report = await runImport("--drain", "--allow-lossy");
  expect([report.tasks, report.omitted]).toEqual([1, { logs: 1 }]);
});

test("jobs run in the order in which BullMQ runs them", SLOW, async () => {
  const redisQueue = closeAfterTest(new Queue(name, redisOptions()));
  await redisQueue.add("stalled", {}, { priority: 40 });
  const redisWorker = closeAfterTest(new Worker(name, null, redisOptions()));
  await (await redisWorker.getNextJob("token")).moveToWait("token");
  const variants = [{ priority: 2_097_151 }, {}, { priority: 10 }, { lifo: true }, { priority: 9 }];
  // More than one batch.
  await redisQueue.addBulk(
    Array.from({ length: 250 }, (_, at) => ({
      name: `job ${at}`,
      data: {},
      opts: variants[at % variants.length] ?? {},
    })),
  );
  await redisQueue.upsertJobScheduler("tick", { every: HOUR_MS, limit: 1 });
  await redisQueue.promoteJobs();
  await redisQueue.add("after the tick", {});
  const changed = await redisQueue.add("changed", {}, { priority: 500 });
  await changed.changePriority({ priority: 10, lifo: true });
  await redisQueue.add("overdue", {}, { delay: 1, priority: 9 });
  await redisQueue.pause();

  const report = await runImport();
  expect([report.tasks, report.left, report.omitted]).toEqual([255, {}, {}]);

  const ran: Record<"redis" | "mesh", string[]> = { redis: [], mesh: [] };
  await redisQueue.resume();
  closeAfterTest(
    new Worker(name, (job) => Promise.resolve(ran.redis.push(job.name)), redisOptions()),
  );
  meshWorker((job) => Promise.resolve(ran.mesh.push(job.name)));
  await expect.poll(() => [ran.redis.length, ran.mesh.length], POLL).toEqual([255, 255]);
  expect(ran.mesh).toEqual(ran.redis);
});

test("options that do not apply are rejected", SLOW, async () => {
  const results = await Promise.all([
    runCommand("--backend", "--into", "other"),
    runCommand("--namespace", "shop"),
  ]);
  expect(results.map(({ stderr }) => stderr)).toEqual([
    expect.stringContaining("cannot be used with"),
    expect.stringContaining("requires --backend"),
  ]);
});
