// Moves applications between BullMQ's Redis and a mesh with `import bullmq --all` and `export bullmq`.
import { createHash } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { FlowProducer, type Job, type Processor, Queue, Worker, type WorkerOptions } from "bullmq";
import * as bullmq5 from "bullmq5";
import { Cluster, Redis } from "ioredis";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { RedisQueue } from "../../../src/migration/redis/redis-queue.js";
import type { TransferReport } from "../../../src/migration/all-queues/report.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import { newKey, updateKeyFile } from "../../../src/security/encryption/key-file.js";
import {
  buildCli,
  cli,
  type ProcessResult,
  startCli,
  waitForExit,
} from "../../support/built-cli.js";
import { RedisCluster } from "../../support/redis-cluster.js";
import { RedisServer } from "../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const HOUR_MS = 3_600_000;
const SLOW = { timeout: 240_000 };
const WAIT_MS = 120_000;
/** Half a day from now, so that it never fires during a test. */
const DAILY = { pattern: `0 ${(new Date().getUTCHours() + 12) % 24} * * *`, tz: "UTC" };

const md5 = (text: string) => createHash("md5").update(text).digest("hex");

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-move-"));
let mesh: TestMesh;
let server: RedisServer;
let redis: Redis;
/** Each test has a prefix of its own. */
let prefix = "";
let testCount = 0;

beforeAll(async () => {
  buildCli();
  const keysFile = path.join(folder, "keys.json");
  updateKeyFile(keysFile, () => [newKey(Date.now())]);
  [mesh, server] = await Promise.all([
    startMesh({ nodes: 1, encryption: { keysFile } }),
    RedisServer.start(),
  ]);
  redis = new Redis(server.url).on("error", () => undefined);
}, 120_000);
afterAll(async () => {
  redis.disconnect();
  await Promise.all([mesh.close(), server.stop()]);
  rmSync(folder, { recursive: true });
}, 60_000);
beforeEach(async () => {
  prefix = `app${++testCount}`;
  await redis.flushall();
});

function closeAfterTest<T extends { close(): Promise<void> }>(resource: T): T {
  onTestFinished(() => resource.close());
  return resource;
}

const options = () => ({ connection: { url: server.url }, prefix });
const backend = (namespace?: string) =>
  taskmeshBackend({ gateway: mesh.http.url, timeoutMs: 60_000, namespace });
const oldQueue = (name: string) => closeAfterTest(new bullmq5.Queue(name, options()));
const newQueue = (name: string) => closeAfterTest(new Queue(name, options(), backend()));
const oldWorker = (name: string, processor: bullmq5.Processor | null, extra = {}) =>
  closeAfterTest(
    new bullmq5.Worker(name, processor, { ...options(), lockDuration: HOUR_MS, ...extra }),
  );
const newWorker = (name: string, processor: Processor, extra: Partial<WorkerOptions> = {}) =>
  closeAfterTest(new Worker(name, processor, { ...options(), ...extra }, backend()));

const importArgs = (...extra: string[]) => [
  "import",
  "bullmq",
  server.url,
  "--all",
  "--url",
  mesh.http.url,
  ...extra,
];
const exportArgs = (...extra: string[]) => [
  "export",
  "bullmq",
  server.url,
  ...(extra.includes("--prefix") ? [] : ["--prefix", prefix]),
  "--url",
  mesh.http.url,
  ...extra,
];

function reportOf({ code, stdout, stderr }: ProcessResult, expectedCode = 0): TransferReport {
  expect(code, stdout + stderr).toBe(expectedCode);
  return JSON.parse(stdout) as TransferReport;
}

const runImport = async (code = 0) => reportOf(await cli(importArgs("--json")), code);

function startImport(...extra: string[]) {
  const child = startCli(importArgs("--json", ...extra));
  onTestFinished(() => void child.kill("SIGKILL"));
  return { child, exit: waitForExit(child) };
}

/** Resolves once the new release may be deployed. */
async function startFollowing(...extra: string[]) {
  const { child, exit } = startImport("--follow", ...extra);
  let stderr = "";
  child.stderr?.on("data", (chunk: Buffer) => (stderr += chunk.toString()));
  const logs = (text: string) =>
    waitFor(`the import logs "${text}"`, () => stderr.includes(text), WAIT_MS);
  await logs("deploy the new release now");
  return { child, exit, logs };
}

/** What an application can read of a queue, in a form that both versions of BullMQ share. */
async function contentsOf(source: Queue | bullmq5.Queue): Promise<unknown> {
  const queue = source as Queue;
  const states = [
    "waiting",
    "prioritized",
    "delayed",
    "waiting-children",
    "completed",
    "failed",
  ] as const;
  const describe = async (job: Job) => {
    const {
      id,
      name,
      opts,
      timestamp,
      priority,
      progress,
      attemptsMade,
      failedReason,
      stacktrace,
    } = job;
    const { processedOn, finishedOn, parentKey, repeatJobKey } = job;
    return {
      ...{ id, name, opts, timestamp, priority, progress, attemptsMade, failedReason, stacktrace },
      ...{ processedOn, finishedOn, parentKey, repeatJobKey },
      values: [job.data as unknown, job.returnvalue as unknown, await job.getChildrenValues()],
      logs: (await queue.getJobLogs(id ?? "")).logs,
    };
  };
  const lists = states.map(async (state) =>
    Promise.all((await queue.getJobs(state)).map(describe)),
  );
  return {
    lists: await Promise.all(lists),
    isPaused: await queue.isPaused(),
    limits: [await queue.getGlobalConcurrency(), await queue.getGlobalRateLimit()],
    owners: await Promise.all(["once", "throttled"].map((id) => queue.getDeduplicationJobId(id))),
    schedulers: (await queue.getJobSchedulers()).map(({ key, name, next }) => ({
      key,
      name,
      next,
    })),
  };
}

test("BullMQ 5's queues look the same on the mesh, and again after an export", SLOW, async () => {
  const [mail, pay, python] = [oldQueue("mail"), oldQueue("pay"), oldQueue("python")];
  const flows = closeAfterTest(new bullmq5.FlowProducer(options()));
  const worker = oldWorker("mail", null);
  const finishNext = async (error?: Error) => {
    const job = await worker.getNextJob("token");
    await Promise.all([job.log("one"), job.log("two"), job.updateProgress({ row: 7 })]);
    await (error
      ? job.moveToFailed(error, "token")
      : job.moveToCompleted({ sent: 2 ** 60 }, "token", false));
  };
  await mail.add("done", {}, { jobId: "welcome" });
  await finishNext();
  await mail.add("failed", { text: "é😀\n" });
  await finishNext(new Error("no such user"));
  await mail.add(
    "removed",
    {},
    { removeOnComplete: true, deduplication: { id: "throttled", ttl: HOUR_MS } },
  );
  await finishNext();
  const children = ["first", "second"].map((name) => ({ name, queueName: "mail" }));
  await flows.add({ name: "parent", queueName: "pay", children });
  await finishNext();
  await worker.close();
  await mail.add("unique", null, { deduplication: { id: "once" } });
  await mail.add("urgent", [], { priority: 2 });
  await mail.add("later", {}, { delay: HOUR_MS });
  await mail.upsertJobScheduler("daily", DAILY, { data: { a: 1 } });
  await pay.add("report", { b: 2 }, { repeat: DAILY, attempts: 3 });
  await Promise.all([
    mail.setGlobalConcurrency(3),
    mail.setGlobalRateLimit(100, 1_000),
    mail.pause(),
  ]);
  await python.add("stays", {});
  const before = [await contentsOf(mail), await contentsOf(pay)];

  const preview = await cli(importArgs("--dry-run"));
  expect(preview.stdout).toMatch(/app1:mail +Redis +2 +1 +2 +0 +0 +2 +1 +1\n +mesh( +0){8}\n/);
  const imported = await cli(importArgs("--except", "python"));
  expect(imported).toMatchObject({
    code: 0,
    stdout: expect.stringContaining("moved  10 jobs, 2 schedulers") as string,
  });
  expect(await python.getWaitingCount()).toBe(1);
  const left = (await redis.keys(`${prefix}:[mp]a*`)).filter(
    (key) => !/:(meta|id|events|marker|pc|stalled-check)$/.test(key),
  );
  expect(left).toEqual([]);
  const [newMail, newPay] = [newQueue("mail"), newQueue("pay")];
  expect([await contentsOf(newMail), await contentsOf(newPay)]).toEqual(before);
  await newMail.add("again", {}, { jobId: "welcome" });
  expect((await newPay.getJobSchedulers())[0]?.template).toEqual({
    data: { b: 2 },
    opts: { attempts: 3 },
  });

  expect(reportOf(await cli(exportArgs("--json")))).toMatchObject({ jobs: 10, schedulers: 2 });
  expect([await contentsOf(mail), await contentsOf(pay)]).toEqual(before);
  expect(Object.values(await newMail.getJobCounts()).filter(Boolean)).toEqual([]);
  await pay.add("report", { b: 2 }, { repeat: DAILY, attempts: 3 });
  await mail.add("added while paused", {});
  await mail.resume();
  const names: string[] = [];
  oldWorker("mail", ({ name }) => Promise.resolve(names.push(name)));
  const [parent] = (await once(
    oldWorker("pay", (job) => job.getChildrenValues()),
    "completed",
  )) as [Job];
  expect(Object.keys(parent.returnvalue as object)).toHaveLength(2);
  await waitFor("the backlog has run", () => names.length === 4, WAIT_MS);
  expect([names, await pay.getDelayedCount()]).toEqual([
    ["second", "unique", "added while paused", "urgent"],
    1,
  ]);
});

test(
  "a repeatable job with an early key continues on the mesh, and after an export",
  SLOW,
  async () => {
    const queue = oldQueue("cron");
    const key = `tick:::UTC:${DAILY.pattern}`;
    await redis.zadd(`${prefix}:cron:repeat`, 0, key);
    const { id } = await queue.add("tick", { id: 5 }, { repeat: DAILY });
    await redis.del(`${prefix}:cron:repeat:${key}`);
    expect(id).toContain(md5(`tick5${md5(key)}`));

    await runImport();
    reportOf(await cli(exportArgs("--json")));
    await queue.add("tick", { id: 5 }, { repeat: DAILY });
    expect((await queue.getDelayed()).map((job) => job.id)).toEqual([id]);

    await runImport();
    const moved = newQueue("cron");
    await moved.promoteJobs();
    await once(
      newWorker("cron", () => Promise.resolve()),
      "completed",
    );
    expect(await moved.getDelayed()).toMatchObject([
      { name: "tick", data: { id: 5 }, repeatJobKey: key },
    ]);
  },
);

test(
  "only what cannot move stays, where BullMQ can still run it, and the command fails",
  SLOW,
  async () => {
    const [queue, moved] = [oldQueue("mail"), newQueue("mail")];
    const flows = closeAfterTest(new bullmq5.FlowProducer(options()));
    const worker = oldWorker("mail", null, { skipStalledCheck: true });
    const deduplication = { id: "sync", keepLastIfActive: true };
    await moved.addBulk([
      { name: "new", data: {} },
      { name: "new", data: {}, opts: { jobId: "both" } },
    ]);
    await queue.add("stalled", {}, { jobId: "lost", deduplication });
    await worker.getNextJob("token");
    await queue.add("follower", {}, { deduplication });
    await redis.del(`${prefix}:mail:lost:lock`);
    const children = ["running", "sibling"].map((name) => ({ name, queueName: "mail" }));
    await flows.add({ name: "parent", queueName: "mail", children });
    const running = await worker.getNextJob("token");
    await queue.add("large", "x".repeat(17_000_000), { jobId: "large" });
    await queue.add("duplicate", {}, { jobId: "both" });
    await queue.add("plain", {});
    await oldQueue("other").add("collides", {});
    await newQueue("other").add("new", {});

    expect(await runImport(1)).toMatchObject({
      jobs: 3,
      duplicates: 1,
      renamed: 1,
      stayed: [
        {
          count: 1,
          examples: [`${prefix}:mail:large`],
          reason: expect.stringContaining("data") as string,
        },
        { count: 1, reason: expect.stringContaining("active") as string },
      ],
      queues: [
        { redis: { active: 1, waiting: 2, "waiting-children": 1 } },
        { mesh: { waiting: 2 } },
      ],
    });
    await running.moveToCompleted(1, "token", false);
    await (await queue.getJob("large"))?.updateData("small");
    expect(await runImport()).toMatchObject({ jobs: 4, stayed: [] });

    const names: string[] = [];
    newWorker("mail", ({ name, stalledCounter }) =>
      Promise.resolve(names.push(name + "!".repeat(stalledCounter))),
    );
    await waitFor("every job has run", () => names.length === 8, WAIT_MS);
    expect(names).toEqual([
      "new",
      "new",
      "stalled!",
      "plain",
      "sibling",
      "parent",
      "large",
      "follower",
    ]);
    const refused = await cli(exportArgs());
    expect([refused.code, refused.stderr]).toEqual([
      1,
      expect.stringContaining("1 worker on the mesh"),
    ]);
  },
);

test("a job with 16 MiB of data and of result is imported and exported", SLOW, async () => {
  const [data, result] = Array.from("dr", (letter) => letter.repeat(16 * 2 ** 20 - 2));
  const isWhole = (job: Pick<Job, "data" | "returnvalue"> | undefined): boolean =>
    job?.data === data && job.returnvalue === result;
  await oldQueue("mail").add("large", data, { jobId: "large" });
  const worker = oldWorker("mail", () => Promise.resolve(result));
  await once(worker, "completed");
  await worker.close();

  expect(await runImport()).toMatchObject({ jobs: 1, stayed: [] });
  expect(isWhole(await newQueue("mail").getJob("large"))).toBe(true);

  await redis.flushall();
  expect(reportOf(await cli(exportArgs("--json")))).toMatchObject({ jobs: 1, stayed: [] });
  expect(isWhole(await oldQueue("mail").getJob("large"))).toBe(true);
});

test("the queues of a Redis Cluster are found on every shard", SLOW, async () => {
  const cluster = await RedisCluster.start();
  onTestFinished(() => cluster.stop());
  const [{ url, port }] = cluster.servers as [RedisServer];
  const connection = new Cluster([{ host: "127.0.0.1", port }]);
  onTestFinished(() => connection.disconnect());
  // These hash tags are on different shards.
  const queues = ["{a}", "{b}", "{c}"].map((name) =>
    closeAfterTest(new Queue(name, { connection, prefix })),
  );
  await Promise.all(queues.map((queue) => queue.add("n", {})));

  const common = ["bullmq", url, "--url", mesh.http.url, "--prefix", prefix, "--json"];
  expect(reportOf(await cli(["import", ...common, "--all"])).jobs).toBe(3);
  await closeAfterTest(new Queue("{d}", { connection, prefix }, backend())).add(
    "only the mesh knows this queue",
    {},
  );
  expect(reportOf(await cli(["export", ...common])).jobs).toBe(4);
  queues.push(closeAfterTest(new Queue("{d}", { connection, prefix })));
  expect(await Promise.all(queues.map((queue) => queue.getWaitingCount()))).toEqual([1, 1, 1, 1]);
});

test(
  "an import that is killed resumes, and an export returns what it had frozen",
  SLOW,
  async () => {
    const size = 2_200;
    const [queue, moved] = [oldQueue("bulk"), newQueue("bulk")];
    await queue.addBulk(Array.from({ length: size }, (_, n) => ({ name: "n", data: n })));
    /** Redis stops accepting writes as soon as a batch is taken, so the mesh stores it and the journal keeps it. */
    const killMidway = async () => {
      const before = await moved.count();
      const { child, exit } = startImport();
      const journal = `${prefix}:bulk:taskmesh-import:journal`;
      await waitFor(
        "a batch is taken",
        async () => (await redis.exists(journal)) === 1 || child.exitCode !== null,
        WAIT_MS,
      );
      await redis.call("CLIENT", "PAUSE", WAIT_MS, "WRITE");
      await waitFor(
        "the mesh has stored a batch",
        async () => (await moved.count()) > before,
        WAIT_MS,
      );
      child.kill("SIGKILL");
      await exit;
      await redis.call("CLIENT", "UNPAUSE");
    };

    await killMidway();
    reportOf(await cli(exportArgs("--json")));
    expect(await redis.keys("*:lock")).toEqual([]);
    const numbers = Array.from({ length: size }, (_, n) => n);
    expect((await queue.getJobs("wait")).map(({ data }) => data as number).reverse()).toEqual(
      numbers,
    );

    await killMidway();
    // The mesh forgets these jobs, as it does those that have run.
    const removed = (await moved.getWaiting()).map(({ data }) => data as number);
    await moved.drain();
    await runImport();
    const rest = (await moved.getJobs("waiting")).map(({ data }) => data as number).reverse();
    expect([...removed.sort((a, b) => a - b), ...rest]).toEqual(numbers);
  },
);

test(
  "in a rolling deploy under load, as the guide describes it, every job runs once",
  SLOW,
  async () => {
    const everyMs = 200;
    const added: string[] = [];
    const runs = { old: [] as string[], new: [] as string[] };
    const ticks: number[] = [];
    const results: number[] = [];
    type AnyJob = Pick<Job, "id" | "name" | "getChildrenValues">;
    const processor = (release: keyof typeof runs) => async (job: AnyJob) => {
      if (job.name === "tick") return ticks.push(Number(job.id?.split(":").at(-1)));
      if (job.name.startsWith("parent"))
        results.push(Object.keys(await job.getChildrenValues()).length);
      return runs[release].push(job.name);
    };
    /** Adds jobs until the returned function is called. Each round waits for the previous one. */
    const produce = (queue: Pick<Queue, "add">, flows: Pick<FlowProducer, "add">) => {
      const stop = new AbortController();
      const done = (async () => {
        while (!stop.signal.aborted) {
          const name = (kind: string) => `${kind} ${added.push(`${kind} ${added.length + 1}`)}`;
          const children = [name("child"), name("child")].map((one) => ({
            name: one,
            queueName: "mail",
          }));
          await Promise.all([
            queue.add(name("plain"), {}, { removeOnComplete: true }),
            queue.add(name("delayed"), {}, { delay: 400 }),
            flows.add({ name: name("parent"), queueName: "pay", children }),
          ]);
          await waitFor(
            "the workers keep up",
            () => stop.signal.aborted || added.length - total() < 200,
            WAIT_MS,
          );
        }
      })();
      onTestFinished(() => stop.abort());
      return () => (stop.abort(), done);
    };
    const total = () => runs.old.length + runs.new.length;
    const afterMore = async (release: keyof typeof runs) => {
      const count = runs[release].length;
      await waitFor(
        `the ${release} release has run more jobs`,
        () => runs[release].length > count + 60,
        WAIT_MS,
      );
    };

    const mail = oldQueue("mail");
    await mail.upsertJobScheduler("tick", { every: everyMs });
    const oldWorkers = ["mail", "pay"].map((name) =>
      oldWorker(name, processor("old"), { concurrency: 4 }),
    );
    const oldFlows = closeAfterTest(new bullmq5.FlowProducer(options()));
    const stopOld = produce(mail as unknown as Queue, oldFlows as unknown as FlowProducer);
    await afterMore("old");

    const { child, exit } = await startFollowing();
    await afterMore("old");

    const newMail = newQueue("mail");
    await newMail.upsertJobScheduler("tick", { every: everyMs });
    for (const name of ["mail", "pay"]) newWorker(name, processor("new"), { concurrency: 4 });
    const stopNew = produce(newMail, closeAfterTest(new FlowProducer(options(), backend())));
    await waitFor(
      "the queue with the scheduler is paused in Redis",
      () => mail.isPaused(),
      WAIT_MS,
    );
    await afterMore("new");
    await Promise.all(oldWorkers.map((worker) => worker.close()));
    await afterMore("new");
    await Promise.all([stopOld(), stopNew()]);

    child.kill("SIGINT");
    expect(reportOf(await exit)).toMatchObject({ renamed: 0, duplicates: 0, stayed: [] });
    const ticksBefore = ticks.length;
    await waitFor(
      "every job has run",
      () => total() >= added.length && ticks.length > ticksBefore,
      WAIT_MS,
    );
    expect([...runs.old, ...runs.new].sort()).toEqual(added.sort());
    expect(new Set(results)).toEqual(new Set([2]));
    // A second series would have other times within the interval.
    expect([new Set(ticks).size, new Set(ticks.map((atMs) => atMs % everyMs)).size]).toEqual([
      ticks.length,
      1,
    ]);
    expect(await newMail.getJobSchedulersCount()).toBe(1);
  },
);

test(
  "an old process that restarts cannot fire a scheduler, even without an import",
  SLOW,
  async () => {
    const [cron, mail, moved] = [oldQueue("cron"), oldQueue("mail"), newQueue("cron")];
    const startOld = async () => {
      await cron.upsertJobScheduler("every", { every: HOUR_MS });
      await cron.upsertJobScheduler("pattern", { ...DAILY, immediately: true });
      await cron.add("repeatable", {}, { repeat: { ...DAILY, immediately: true } });
    };
    await startOld();
    const first = await startFollowing();
    expect(await cron.isPaused(), "the old workers are the only ones").toBe(false);
    const names: string[] = [];
    const workers = ["cron", "mail"].map((queue) =>
      newWorker(queue, ({ name }) => Promise.resolve(names.push(name))),
    );
    await waitFor(
      "Redis is paused",
      async () => names.length === 3 && (await cron.isPaused()),
      WAIT_MS,
    );
    first.child.kill("SIGKILL");
    await first.exit;

    await startOld();
    await cron.add("plain", {});
    const old = oldWorker("cron", null);
    expect(await old.getNextJob("token", { block: false })).toBeUndefined();
    expect(await runImport()).toMatchObject({
      jobs: 1,
      firedInRedis: [],
      paused: [`${prefix}:cron`],
    });
    await waitFor("the plain job has run", () => names.includes("plain"), WAIT_MS);
    expect(names.sort()).toEqual(["every", "pattern", "plain", "repeatable"]);
    expect([await moved.isPaused(), await mail.isPaused()]).toEqual([false, false]);

    await Promise.all([old, ...workers].map((worker) => worker.close()));
    reportOf(await cli(exportArgs("--json")));
    expect([await cron.isPaused(), await cron.getDelayedCount()]).toEqual([false, 3]);
  },
);

test(
  "a scheduler fires in Redis until its queue is paused there, and then in the mesh",
  SLOW,
  async () => {
    const [cron, moved] = [oldQueue("cron"), newQueue("cron")];
    const runs = { old: [] as string[], new: [] as string[] };
    const processor = (release: keyof typeof runs) => (job: Pick<Job, "id">) =>
      Promise.resolve(runs[release].push(job.id ?? ""));
    const afterTwoMore = async (release: keyof typeof runs) => {
      const count = runs[release].length + 2;
      await waitFor(
        `the ${release} release has run two more jobs`,
        () => runs[release].length >= count,
        WAIT_MS,
      );
    };
    const start = async (queue: Pick<Queue, "upsertJobScheduler">, data: string) => {
      const template = { data, opts: { removeOnComplete: true } };
      await queue.upsertJobScheduler("hourly", { every: HOUR_MS }, template);
      await queue.upsertJobScheduler("often", { every: 300 }, template);
      await queue.upsertJobScheduler("secondly", { pattern: "* * * * * *" }, template);
    };
    await start(cron as unknown as Queue, "old");
    for (const id of ["kept", "removed by old", "removed by new", "revived"])
      await cron.upsertJobScheduler(id, DAILY);
    let old = oldWorker("cron", processor("old"));
    await afterTwoMore("old");
    const hourlyAtMs = (await cron.getJobScheduler("hourly"))?.next;

    const first = await startFollowing();
    await old.close();
    await start(cron as unknown as Queue, "old");
    old = oldWorker("cron", processor("old"));
    await afterTwoMore("old");
    // Without an import, both releases run for as long as the test needs.
    first.child.kill("SIGKILL");
    await first.exit;
    await start(moved, "new");
    await moved.upsertJobScheduler("revived", DAILY, { data: "new" });
    const oversized = moved.upsertJobScheduler("kept", DAILY, { data: "x".repeat(17_000_000) });
    await expect(oversized).rejects.toThrow("the maximum is 16777216");
    expect(await moved.removeJobScheduler("removed by new")).toBe(true);
    for (const id of ["removed by old", "revived"]) await cron.removeJobScheduler(id);
    await moved.add("plain", {}, { jobId: "plain" });
    await once(newWorker("cron", processor("new")), "completed");
    const seconds = () => runs.old.filter((id) => id.includes("secondly")).length;
    const secondsBefore = seconds();
    await waitFor("the pattern has fired again", () => seconds() > secondsBefore + 1, WAIT_MS);
    expect(runs.new).toEqual(["plain"]);

    const { child, exit } = await startFollowing();
    await waitFor(
      "both frequent schedulers have fired in the mesh",
      () => ["often", "secondly"].every((name) => runs.new.some((id) => id.includes(name))),
      WAIT_MS,
    );
    await old.close();
    child.kill("SIGINT");
    expect(reportOf(await exit)).toMatchObject({ schedulers: 4, firedInRedis: [], stayed: [] });
    const all = [...runs.old, ...runs.new];
    expect(all).toEqual([...new Set(all)]);
    expect(all.filter((id) => id.includes("hourly"))).toHaveLength(1);
    expect((await moved.getJobSchedulers()).map(({ key }) => key).sort()).toEqual([
      "hourly",
      "kept",
      "often",
      "revived",
      "secondly",
    ]);
    expect(await moved.getJob(`repeat:hourly:${hourlyAtMs}`)).toMatchObject({ data: "new" });
    const daily = (await moved.getDelayed()).filter(({ name }) => /kept|re/.test(name));
    expect(Object.fromEntries(daily.map(({ name, data }) => [name, data as unknown]))).toEqual({
      kept: {},
      revived: "new",
    });
  },
);

test(
  "an old process can upsert a scheduler whose job is frozen, and the job moves once",
  SLOW,
  async () => {
    const [cron, moved] = [oldQueue("cron"), newQueue("cron")];
    const startOld = () =>
      Promise.all([
        cron.upsertJobScheduler("pattern", DAILY),
        cron.upsertJobScheduler("every", { every: HOUR_MS }),
        cron.add("repeatable", {}, { repeat: DAILY }),
      ]);
    await startOld();
    const idsIn = async (queue: typeof cron | typeof moved) =>
      (await queue.getJobs()).map(({ id = "" }) => id).sort();
    const ids = await idsIn(cron);
    const source = new RedisQueue(redis, `${prefix}:cron`, "");
    await source.hold();
    await source.freeze([source.key], []);

    await startOld();

    expect(await runImport()).toMatchObject({ jobs: 3, firedInRedis: [] });
    expect([await idsIn(moved), await moved.getJobSchedulersCount()]).toEqual([ids, 3]);
    expect(await redis.keys("*repeat*")).toEqual([]);
  },
);

test("the old release has a queue to itself until the new one opens it", SLOW, async () => {
  const [mail, reports] = [oldQueue("mail"), oldQueue("reports")];
  const ran: string[] = [];
  const record = (release: string) => (job: Pick<Job, "name">) =>
    Promise.resolve(ran.push(`${release} ${job.name}`));
  const runs = (text: string) => waitFor(`${text} has run`, () => ran.includes(text), WAIT_MS);
  const later = (jobId: string) => ({ jobId, delay: HOUR_MS });
  const deduplicated = { deduplication: { id: "once", ttl: HOUR_MS }, removeOnComplete: true };
  for (const id of ["cancelled by old", "cancelled by new", "kept"])
    await mail.add(id, {}, later(id));
  await mail.upsertJobScheduler("daily", DAILY, { data: "old" });
  await reports.add("deduplicated", {}, deduplicated);
  for (const name of ["mail", "reports"]) oldWorker(name, record("old"));
  await runs("old deduplicated");

  const first = await startFollowing();
  await mail.add("delayed", {}, { delay: 1_000 });
  await reports.upsertJobScheduler("tick", { every: 300 });
  await Promise.all([runs("old delayed"), runs("old tick")]);
  expect(await mail.getJob("cancelled by old")).toBeDefined();
  expect(await mail.remove("cancelled by old")).toBe(1);

  first.child.kill("SIGKILL");
  await first.exit;
  const { child, exit } = await startFollowing();
  const moved = newQueue("mail");
  expect(await moved.getJob("cancelled by new")).toMatchObject({ name: "cancelled by new" });
  await moved.remove("cancelled by new");
  expect(await mail.remove("kept"), "the old release cannot reach a job that has moved").toBe(0);
  await moved.upsertJobScheduler("daily", DAILY, { data: "new" });
  expect(Number((await moved.add("numbered", {})).id)).toBeGreaterThan(100_000_000);
  newWorker("mail", record("new"));
  await waitFor("the scheduler has moved", async () => (await moved.getDelayedCount()) === 2);

  await reports.add("deduplicated", {}, deduplicated);
  await reports.add("plain", {}, { delay: 1_000 });
  await runs("old plain");
  child.kill("SIGINT");
  expect(reportOf(await exit, 1).stayed).toMatchObject([{ examples: [`${prefix}:reports`] }]);
  expect(ran.filter((text) => text.endsWith("deduplicated"))).toHaveLength(1);
  expect([await reports.isPaused(), await reports.getJobSchedulersCount()]).toEqual([false, 1]);
  const delayed = await moved.getDelayed();
  expect(Object.fromEntries(delayed.map(({ name, data }) => [name, data as unknown]))).toEqual({
    kept: {},
    daily: "new",
  });
});

test("an import that was killed moves what the new release has opened since", SLOW, async () => {
  await oldQueue("mail").add("job", {});
  const first = await startFollowing();
  first.child.kill("SIGKILL");
  await first.exit;
  // The call stops waiting for the import.
  const moved = newQueue("mail");
  expect(await moved.count()).toBe(0);

  await startFollowing();
  expect(await moved.count()).toBe(1);
});

test("opening a queue also moves the queues of its flows", SLOW, async () => {
  const flow = (parent: string, child: string) => ({
    name: "parent",
    queueName: parent,
    children: [{ name: "child", queueName: child }],
  });
  const oldFlows = closeAfterTest(new bullmq5.FlowProducer(options()));
  const names = ["orders", "pay", "ledger", "late", "unused", "added"];
  const [, pay, , late, unused, added] = names.map(oldQueue);
  await Promise.all([late, unused, added].map((queue) => queue.add("job", {})));
  await oldFlows.addBulk([flow("orders", "pay"), flow("ledger", "pay")]);
  const { child, exit } = await startFollowing();

  expect(await newQueue("orders").getWaitingChildrenCount()).toBe(1);
  expect([await pay.count(), await late.count(), await unused.count()]).toEqual([0, 1, 1]);
  await oldFlows.add(flow("orders", "late"));
  await waitFor("the later flow has moved", async () => (await late.count()) === 0, WAIT_MS);
  await closeAfterTest(new FlowProducer(options(), backend())).add(flow("added", "added"));
  expect([await added.count(), await unused.count()]).toEqual([0, 1]);

  child.kill("SIGINT");
  expect(reportOf(await exit)).toMatchObject({ jobs: 9, stayed: [] });
  expect(await redis.keys("*:lock")).toEqual([]);
  const ran: string[] = [];
  for (const name of names) newWorker(name, (job) => Promise.resolve(ran.push(job.name)));
  await waitFor("every job has run", () => ran.length === 11, WAIT_MS);
  expect(ran.filter((name) => name === "parent")).toHaveLength(4);
});

test("Ctrl-C after a deploy that never started leaves everything in Redis", SLOW, async () => {
  const queue = oldQueue("mail");
  await queue.add("job", {});
  await queue.upsertJobScheduler("daily", DAILY);
  const before = await contentsOf(queue);
  const { child, exit } = await startFollowing();

  child.kill("SIGINT");
  expect(reportOf(await exit, 1)).toMatchObject({
    jobs: 0,
    stayed: [{ reason: expect.stringContaining("has opened no queue") as string }],
    queues: [{ mesh: { waiting: 0, schedulers: 0 } }],
  });
  expect(await contentsOf(queue)).toEqual(before);
  expect(await runImport()).toMatchObject({ jobs: 2, schedulers: 1 });
});

test(
  "after a rollback and an export, the next import waits for an opening again",
  SLOW,
  async () => {
    const queue = oldQueue("mail");
    await queue.add("job", {});
    await queue.upsertJobScheduler("daily", DAILY);
    const before = await contentsOf(queue);
    const first = await startFollowing();
    const moved = newQueue("mail");
    await moved.getJobCounts();
    await moved.close();
    first.child.kill("SIGINT");
    expect(reportOf(await first.exit)).toMatchObject({ jobs: 2 });

    reportOf(await cli(exportArgs("--json")));
    await startFollowing();
    expect(await contentsOf(queue)).toEqual(before);
  },
);

test("the applications of two databases move in and out separately", SLOW, async () => {
  const inSecond = (args: string[]) => args.with(2, `${server.url}/1`);
  const second = closeAfterTest(
    new bullmq5.Queue("mail", { connection: { url: `${server.url}/1` }, prefix }),
  );
  const first = oldQueue("mail");
  const namesIn = async (queue: typeof first | Queue) =>
    (await queue.getWaiting()).map(({ id, name }) => `${id} ${name}`);
  const [moved, separate] = [newQueue("mail"), new Queue("mail", options(), backend("second"))];
  closeAfterTest(separate);
  await Promise.all([first.add("first", {}), second.add("second", {})]);
  await runImport();
  const other = new Queue("mail", { connection: { port: 1 }, prefix }, backend());
  await expect(closeAfterTest(other).count()).rejects.toThrow("belongs to the Redis");
  const tunnelled = new Queue("mail", { connection: { host: "redis" }, prefix }, backend());
  expect(await closeAfterTest(tunnelled).count()).toBe(1);

  const oneQueue = ["--queue", "mail", "--prefix", prefix, "--backend"];
  const copyArgs = inSecond(importArgs(...oneQueue)).filter((arg) => arg !== "--all");
  for (const args of [inSecond(importArgs()), copyArgs])
    expect(await cli(args)).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(/belongs to the Redis \S+\/0, not \S+\/1/) as string,
    });
  expect(await cli([...copyArgs, "--namespace", "second", "--drain"])).toMatchObject({ code: 0 });
  await second.add("later", {});
  reportOf(await cli(inSecond(importArgs("--json", "--namespace", "second"))));
  expect([await namesIn(moved), await namesIn(separate)]).toEqual([
    ["1 first"],
    ["1 second", "2 later"],
  ]);

  expect(await cli(inSecond(exportArgs()))).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/belongs to the Redis \S+\/0, not \S+\/1/) as string,
  });
  expect(reportOf(await cli(exportArgs("--json")))).toMatchObject({ jobs: 1 });
  await moved.add("new", {});
  // A worker of the first application must not hold up the second one's export.
  await oldWorker("mail", null).waitUntilReady();
  reportOf(await cli(inSecond(exportArgs("--json", "--namespace", "second"))));
  expect(await Promise.all([first, second, moved, separate].map(namesIn))).toEqual([
    ["1 first"],
    ["1 second", "2 later"],
    ["1 new"],
    [],
  ]);
  const merged = reportOf(await cli(inSecond(importArgs("--json", "--namespace", "_default"))));
  expect(merged).toMatchObject({ jobs: 2 });
});

test("an export waits for a worker that is leaving", SLOW, async () => {
  const moved = newQueue("mail");
  await moved.add("later", {}, { delay: HOUR_MS });
  const worker = newWorker("mail", () => Promise.resolve());
  await waitFor("the worker has connected", async () => (await moved.getWorkersCount()) === 1);

  await redis.config("RESETSTAT");
  const exported = cli(exportArgs("--json"));
  await waitFor("the export has checked the workers twice", async () => {
    const [, calls] = /client\|list:calls=(\d+)/.exec(await redis.info("commandstats")) ?? [];
    return Number(calls) >= 2;
  });
  await worker.close();

  expect(reportOf(await exported)).toMatchObject({ jobs: 1 });
});

test("a change to a standby copy repeats nothing that Redis has run since", SLOW, async () => {
  const [cron, moved] = [oldQueue("cron"), newQueue("cron")];
  const template = { opts: { removeOnComplete: true } };
  const everySecond = { pattern: "* * * * * *" };
  const ranMs: Record<string, number[]> = { pattern: [], limited: [], every: [] };
  const record = ({ name, id = "" }: Pick<Job, "name" | "id">) =>
    Promise.resolve(ranMs[name]?.push(Number(id.split(":").at(-1))));
  const hasRunMore = (count: number) => {
    const targets = Object.values(ranMs).map(({ length }) => length + count);
    const isReached = () => Object.values(ranMs).every((all, n) => all.length >= (targets[n] ?? 0));
    return waitFor("each scheduler has fired again", isReached, WAIT_MS);
  };
  await cron.upsertJobScheduler("pattern", everySecond, template);
  await cron.upsertJobScheduler("every", { every: 500 }, template);
  await cron.upsertJobScheduler("limited", DAILY, template);
  const first = await startFollowing();
  await moved.upsertJobScheduler("pattern", { pattern: "*/2 * * * * *" }, template);
  await moved.upsertJobScheduler("every", { every: 700 }, template);
  await moved.upsertJobScheduler("limited", { ...everySecond, limit: 1_000 }, template);
  await moved.upsertJobScheduler("added", DAILY);
  await cron.upsertJobScheduler("limited", { ...everySecond, limit: 3 }, template);
  const old = oldWorker("cron", record);
  await hasRunMore(3);

  // Neither Ctrl-C nor another import takes the schedulers from the only workers.
  first.child.kill("SIGINT");
  expect(reportOf(await first.exit, 1)).toMatchObject({
    schedulers: 0,
    stayed: [{ examples: [`${prefix}:cron`] }],
  });
  const { child, exit } = await startFollowing();
  expect(await cron.isPaused()).toBe(false);

  await old.close();
  newWorker("cron", record);
  await hasRunMore(2);
  child.kill("SIGINT");
  expect(reportOf(await exit)).toMatchObject({ stayed: [] });
  for (const all of Object.values(ranMs))
    expect(all).toEqual([...new Set(all)].sort((a, b) => a - b));
});

test("after a deploy that was abandoned, an export leaves Redis its schedulers", SLOW, async () => {
  const [cron, moved] = [oldQueue("cron"), newQueue("cron")];
  const earlyKey = `tick:::UTC:${DAILY.pattern}`;
  await redis.zadd(`${prefix}:cron:repeat`, 0, earlyKey);
  const early = await cron.add("tick", {}, { repeat: DAILY });
  await redis.del(`${prefix}:cron:repeat:${earlyKey}`);
  const due = await cron.upsertJobScheduler("due", { every: HOUR_MS });
  await cron.upsertJobScheduler("removed", DAILY);
  await cron.add("plain", {}, { jobId: "plain" });
  const jobIds = async () => (await cron.getJobs()).map(({ id }) => id).sort();

  const { child, exit } = await startFollowing();
  await newQueue("cron").count();
  child.kill("SIGKILL");
  await exit;
  await cron.removeJobScheduler("removed");
  expect(await jobIds()).toEqual([early.id, due.id].sort());
  expect(await moved.getJobScheduler(earlyKey)).toMatchObject({ name: "tick", ...DAILY });
  expect(reportOf(await cli(exportArgs("--json")))).toMatchObject({ jobs: 1, schedulers: 0 });
  expect(await jobIds()).toEqual([early.id, due.id, "plain"].sort());
  expect([await cron.getJobSchedulersCount(), await moved.getJobSchedulersCount()]).toEqual([2, 0]);
});

test("the report names a scheduler that has also fired in Redis", SLOW, async () => {
  const cron = oldQueue("cron");
  for (const queue of [cron, newQueue("cron")]) {
    await queue.upsertJobScheduler("fired", { every: HOUR_MS });
    await queue.upsertJobScheduler("idle", DAILY);
  }
  await once(
    oldWorker("cron", () => Promise.resolve()),
    "completed",
  );
  expect((await cli(importArgs())).stdout).toContain(
    `in Redis: the schedulers ${prefix}:cron:fired\n`,
  );
});

test("a selection that matches no queue is rejected before anything moves", SLOW, async () => {
  const [queue, moved] = [oldQueue("mail"), newQueue("mail")];
  await Promise.all([queue.add("old", {}), moved.add("new", {})]);
  for (const [args, message] of [
    [importArgs("--except", "mial"), 'no queue is named "mial"'],
    [exportArgs("--except", "mial"), 'no queue is named "mial"'],
    [exportArgs("--prefix", "nope"), "found no BullMQ queue in the mesh"],
  ] as const)
    expect(await cli(args)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining(message) as string,
    });
  expect([await queue.count(), await moved.count()]).toEqual([1, 1]);
});

test("an import that follows Redis waits out an outage of either side", SLOW, async () => {
  const queue = oldQueue("mail").on("error", () => undefined);
  let added = 0;
  const add = () => queue.add("n", {}, { jobId: `job${(added += 1)}` });
  const hasMoved = () =>
    waitFor("every job has moved", async () => (await moved.count()) === added, WAIT_MS);
  await add();
  const { child, exit, logs } = await startFollowing("--except", "later");
  await logs('no queue is named "later" yet');
  const moved = newQueue("mail");
  await moved.count();

  await redis.call("CLIENT", "KILL", "TYPE", "normal");
  await logs("waiting for Redis");
  await logs("Redis is responding again");
  await server.restart();
  await add();
  await hasMoved();

  await mesh.stopNode("n1");
  await add();
  await logs("waiting for the mesh");
  await mesh.startNode("n1");
  await logs("the mesh is responding again");
  await hasMoved();
  child.kill("SIGINT");
  expect(reportOf(await exit)).toMatchObject({ jobs: 3, duplicates: 0, stayed: [] });
});

test(
  "an export writes repeatable jobs as BullMQ did before 5.10, if it added them",
  SLOW,
  async () => {
    const every = 10_000_000_000;
    const atMs = (Math.floor(Date.now() / every) + 1) * every;
    const [queue, key, addedKey] = [
      `${prefix}:cron`,
      `tick:own:::${every}`,
      `new:::UTC:${DAILY.pattern}`,
    ];
    const id = `repeat:${md5(`tickown${md5(key)}`)}:${atMs}`;
    const opts = { jobId: id, prevMillis: atMs, repeat: { every, jobId: "own", count: 1 } };
    await redis.hset(`${queue}:meta`, "opts.maxLenEvents", 10_000);
    await redis.hset(`${queue}:${id}`, {
      name: "tick",
      opts: JSON.stringify(opts),
      timestamp: 1,
      rjk: key,
    });
    await redis.zadd(`${queue}:delayed`, String(BigInt(atMs) * 4_096n), id);
    await redis.zadd(`${queue}:repeat`, atMs, key);

    await runImport();
    const added = await newQueue("cron").upsertJobScheduler(md5(addedKey), DAILY, { name: "new" });
    const newId = `repeat:${md5(`new${md5(addedKey)}`)}:${added.id?.split(":").at(-1)}`;
    reportOf(await cli(exportArgs("--json")));
    expect((await redis.zrange(`${queue}:repeat`, "0", "-1")).sort()).toEqual([addedKey, key]);
    expect((await redis.keys(`${queue}:repeat:*`)).sort()).toEqual(
      [id, newId].map((one) => `${queue}:${one}`).sort(),
    );
    expect(await redis.hget(`${queue}:${newId}`, "rjk")).toBe(addedKey);
  },
);
