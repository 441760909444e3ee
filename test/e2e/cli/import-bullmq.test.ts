// Imports queues written by real BullMQ 5 and 6 into a real mesh.
import { once } from "node:events";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import * as bullmq6 from "bullmq";
import * as bullmq5 from "bullmq5";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
} from "vitest";
import { importCommand } from "../../../src/cli/migration/command.js";
import type { Flags } from "../../../src/cli/migration/run.js";
import { loadConfig } from "../../../src/platform/config/load.js";
import { gatewayClient, type JsonObject, objectOf } from "../../../src/tooling/gateway-client.js";
import { priorityOf } from "../../../src/migration/one-queue/bullmq-job.js";
import { importQueue, type ImportReport } from "../../../src/migration/one-queue/importer.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { createWorker } from "../../../src/sdk/worker/index.js";
import { buildCli, cli, waitForExit, startCli } from "../../support/built-cli.js";

const HOUR_MS = 3_600_000;
const DAY_MS = 86_400_000;
/** Half a day from now, so that it never fires during a test. */
const DAILY = { pattern: `0 ${(new Date().getUTCHours() + 12) % 24} * * *`, tz: "UTC" };
const PROCESS = { name: "process" };
const SLOW = { timeout: 120_000 };

let mesh: TestMesh;
let worker: ReturnType<typeof createWorker>;
let queueCount = 0;
let name = "";

beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1 });
  worker = createWorker({
    nodes: [mesh.addressOf("n1")],
    queues: ["none"],
    handlers: { process: () => null },
  });
  await worker.start();
}, 120_000);
afterAll(() => worker.stop().then(() => mesh.close()), 60_000);
beforeEach(async () => {
  queueCount += 1;
  name = `mail-${queueCount}`;
  // Imported tasks stay pending, so that they can be inspected.
  await mesh.http.expectOk("POST", `/queues/${name}/pause`);
});

const redisOptions = () => ({ connection: { url: mesh.redis.url } });
const args = (...extraArgs: string[]): string[] => [
  "import",
  "bullmq",
  mesh.redis.url,
  "--queue",
  name,
  ...(extraArgs.includes("--url") ? [] : ["--url", mesh.http.url]),
  ...extraArgs,
];
const skipReasons = (report: ImportReport): string => Object.keys(report.left).sort().join("\n");

function closeAfterTest<T extends { close(): Promise<void> }>(resource: T): T {
  onTestFinished(() => resource.close());
  return resource;
}

async function runImport(...extraArgs: string[]): Promise<ImportReport> {
  const { code, stdout, stderr } = await cli(args("--json", ...extraArgs));
  const report = JSON.parse(stdout) as ImportReport;
  const isIncomplete = skipReasons(report) !== "" && !extraArgs.includes("--dry-run");
  expect(code, stderr).toBe(Number(isIncomplete));
  return report;
}

/** Like `runImport`, without the cost of starting a process. */
async function importInProcess(...extraArgs: string[]): Promise<ImportReport> {
  const [command] = importCommand().commands;
  expect(command?.parseOptions(extraArgs)).toEqual({ operands: [], unknown: [] });
  const flags = command?.opts() as Flags;
  return importQueue(mesh.redis.url, {
    ...flags,
    ...{ queue: name, into: name, prefix: "bull", namespace: "" },
    gateway: gatewayClient(flags.url ?? mesh.http.url),
    config: loadConfig({ env: {} }).config,
    onProgress: () => undefined,
  });
}

async function pendingCount(): Promise<unknown> {
  return (await mesh.http.expectOk<{ counts: JsonObject }>("GET", `/queues/${name}`)).counts[
    "pending"
  ];
}

async function tasksByJobId(): Promise<Map<unknown, JsonObject>> {
  const { tasks } = await mesh.http.expectOk<{ tasks: JsonObject[] }>(
    "GET",
    `/tasks?queue=${name}&limit=100`,
  );
  return new Map(tasks.map((task) => [objectOf(task["metadata"])["bullmq-id"], task]));
}

function getSchedule(id: string | undefined): Promise<JsonObject> {
  return mesh.http.expectOk("GET", `/schedules/${name}.${id}`);
}

type ProxyAction = "forward" | "reject" | "disconnect";

/** Starts a proxy for the gateway that calls `onWrite` before each POST or PUT. */
async function startProxy(
  onWrite: (method: string, bytes: number) => ProxyAction | Promise<ProxyAction>,
): Promise<string> {
  const server = createServer((incoming, outgoing) => {
    const { method = "GET", headers, url = "" } = incoming;
    const decision =
      method === "GET" ? "forward" : onWrite(method, Number(headers["content-length"]));
    void Promise.resolve(decision).then((action) => {
      if (action === "disconnect") return incoming.socket.destroy();
      if (action === "reject") return outgoing.writeHead(413).end("<h1>Too large</h1>");
      const upstream = request(
        mesh.http.url + url,
        { method, headers, agent: false },
        (response) => {
          response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers));
        },
      );
      outgoing.on("close", () => upstream.destroy());
      return incoming.pipe(upstream.on("error", () => outgoing.destroy()));
    });
  }).listen(0, "127.0.0.1");
  onTestFinished(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

describe.each([
  // The calls below have the same signatures in both versions.
  ["5", bullmq5 as unknown as typeof bullmq6],
  ["6", bullmq6],
])("BullMQ %s", SLOW, (_version, { Queue, Worker, FlowProducer }) => {
  let queue: bullmq6.Queue;
  beforeEach(() => {
    queue = new Queue(name, redisOptions());
  });
  afterEach(() => queue.close());

  /** Runs the next job on a BullMQ worker. Pauses the queue, since disconnecting is asynchronous. */
  async function runNext(error?: Error): Promise<void> {
    await queue.resume();
    const worker = new Worker(name, null, { ...redisOptions(), lockDuration: HOUR_MS });
    const job = await worker.getNextJob("token");
    await (error ? job.moveToFailed(error, "token") : job.moveToCompleted("done", "token", false));
    await worker.close();
    await queue.pause();
  }

  /** Everything that BullMQ's API reports about the queue. */
  async function queueContents(): Promise<unknown> {
    return [
      (await queue.getJobs()).map((job) => JSON.stringify(job)),
      await queue.getJobSchedulers(),
    ];
  }

  test("every field matches BullMQ's API, including later changes", async () => {
    const backoff = { type: "exponential", delay: HOUR_MS };
    await queue.add("process", {}, { jobId: "retried", attempts: 5, backoff });
    await runNext(new Error("once"));
    for (const data of [undefined, null, 0, "", [], { text: "é😀\n", n: 0.1 }])
      await queue.add("process", data);
    await queue.add("process", {}, { jobId: "fixed", attempts: 2, backoff: 500 });
    await queue.add("process", {}, { jobId: "plain", attempts: 2, deduplication: { id: "d" } });
    await (await queue.add("process", { old: true })).updateData({ old: false });
    await (await queue.add("process", {})).changePriority({ priority: 8 });
    await (await queue.add("process", {}, { priority: 9 })).changePriority({ priority: 0 });
    await (await queue.add("process", {}, { delay: HOUR_MS })).promote();
    const delayed = await queue.add("process", {}, { delay: HOUR_MS, priority: 2 });
    const moved = await queue.add("process", {}, { delay: HOUR_MS });
    await moved.changeDelay(DAY_MS);
    const movedByMs = Date.now();
    const before = await queueContents();

    const report = await importInProcess();

    const tasks = await tasksByJobId();
    const jobs = await queue.getJobs();
    expect([report.tasks, jobs.length, report.left]).toEqual([15, 15, {}]);
    for (const job of jobs) {
      expect(tasks.get(job.id)?.["data"]).toEqual(job.data);
      expect(tasks.get(job.id)).toMatchObject({
        type: job.name,
        priority: priorityOf(job.priority),
        maxAttempts: (job.opts.attempts || 1) - job.attemptsMade,
        status: (await job.isDelayed()) ? "scheduled" : "pending",
      });
    }
    const runAt = (id: unknown): number => Date.parse(String(tasks.get(id)?.["runAt"]));
    expect(runAt(delayed.id)).toBe(delayed.timestamp + HOUR_MS);
    expect(runAt(moved.id)).toBeGreaterThanOrEqual(moved.timestamp + DAY_MS);
    expect(runAt(moved.id)).toBeLessThanOrEqual(movedByMs + DAY_MS);
    expect(["retried", "fixed", "plain"].map((id) => tasks.get(id)?.["backoff"])).toMatchObject([
      { type: "exponential", delayMs: 2 * HOUR_MS, jitter: 0 },
      { type: "fixed", delayMs: 500, jitter: 0 },
      { type: "fixed", delayMs: 0, jitter: 0 },
    ]);
    expect(await queueContents()).toEqual(before);

    expect(await importInProcess("--drain")).toEqual(report);
    expect(await tasksByJobId()).toEqual(tasks);
    expect(await queueContents()).toEqual([[], []]);
    expect(await queue.getDeduplicationJobId("d")).toBeNull();
  });

  test("schedulers keep their data, options, next run and unfinished jobs", async () => {
    const opts = { attempts: 4, backoff: HOUR_MS, priority: 1 };
    const retried = await queue.upsertJobScheduler(
      "retry",
      { every: DAY_MS },
      { ...PROCESS, data: [1], opts },
    );
    await runNext(new Error("once"));
    const due = await queue.upsertJobScheduler("due", { ...DAILY, immediately: true }, PROCESS);
    await queue.upsertJobScheduler(
      "empty",
      { ...DAILY, tz: "Asia/Kolkata" },
      { ...PROCESS, data: {} },
    );
    const offset = (Date.now() + DAY_MS / 2) % DAY_MS || 1;
    await queue.upsertJobScheduler("offset", { every: DAY_MS, offset }, PROCESS);
    const schedulers = await queue.getJobSchedulers();

    const report = await importInProcess();

    expect([report.tasks, report.schedules, report.left]).toEqual([2, 4, {}]);
    for (const { key, next = 0, template } of schedulers) {
      const { task, nextAt } = await getSchedule(key);
      expect(objectOf(task)["data"]).toEqual(template?.data ?? {});
      expect(task).toMatchObject({
        maxAttempts: template?.opts?.attempts ?? 1,
        priority: priorityOf(template?.opts?.priority),
      });
      if (key !== "due") expect(Date.parse(String(nextAt))).toBe(next);
    }
    expect(await importInProcess("--drain")).toEqual(report);
    expect(new Set((await tasksByJobId()).keys())).toEqual(new Set([retried.id, due.id]));
    expect(await queueContents()).toEqual([[], []]);
  });

  test("schedulers keep their interval, start, end and remaining runs", async () => {
    const upsert = queue.upsertJobScheduler.bind(queue);
    const every = DAY_MS + 1;
    const [startDate, endDate] = [Date.now() + 2 * DAY_MS, Date.now() + 9 * DAY_MS];
    await upsert("begun", { every, limit: 3 }, PROCESS);
    await runNext();
    await upsert("due", { every, limit: 3 }, PROCESS);
    await upsert("later", { ...DAILY, startDate, endDate, limit: 3 }, PROCESS);
    const nextAt = async (id: string, afterMs = 0): Promise<string> =>
      new Date(((await queue.getJobScheduler(id))?.next ?? 0) + afterMs).toISOString();
    const expected = [
      { everyMs: every, remaining: 2, nextAt: await nextAt("begun") },
      { everyMs: every, remaining: 2, nextAt: await nextAt("due", every) },
      { remaining: 3, nextAt: await nextAt("later"), endAt: new Date(endDate).toISOString() },
    ];

    const report = await importInProcess();

    expect([report.tasks, report.schedules, report.left]).toEqual([1, 3, {}]);
    expect(await Promise.all(["begun", "due", "later"].map(getSchedule))).toMatchObject(expected);
    expect(await importInProcess("--drain")).toEqual(report);
  });

  test("--dry-run predicts what is skipped, and --drain leaves it intact", async () => {
    const upsert = queue.upsertJobScheduler.bind(queue);
    await upsert("odd", { every: 99 }, PROCESS);
    await upsert("unknown", DAILY, { name: "unhandled" });
    await upsert("large", DAILY, { ...PROCESS, data: "x".repeat(65_535) });
    await upsert("zone", { ...DAILY, tz: "UTC+3" }, PROCESS);
    await (await upsert("edited", DAILY, { ...PROCESS, data: [1] })).updateData([2]);
    await (await upsert("moved", DAILY, PROCESS)).changeDelay(HOUR_MS);
    await upsert("taken", DAILY, { ...PROCESS, data: { a: 1 } });
    await mesh.http.expectOk("PUT", `/schedules/${name}.taken`, {
      cron: DAILY.pattern,
      task: { type: "process" },
    });
    await queue.add("unhandled", {});
    await queue.add("process", "x".repeat(1_100_000));
    await queue.add("process", {}, { delay: 4_000 * DAY_MS });
    const before = await queueContents();
    await upsert("largest", DAILY, { ...PROCESS, data: "x".repeat(65_534) });

    for (const flags of [["--drain", "--dry-run"], ["--drain"]]) {
      expect(await queue.getJobSchedulersCount()).toBe(8);
      const report = await importInProcess(...flags);
      expect(
        [report.tasks, report.schedules, Object.keys(report.left).length],
        skipReasons(report),
      ).toEqual([0, 1, 10]);
    }

    expect(await queueContents()).toEqual(before);
    await runNext();
    expect(await queue.getJobScheduler("odd")).toMatchObject({ iterationCount: 2 });
  });

  test("flows stay in Redis, including a parent that holds its children's results", async () => {
    const flows = closeAfterTest(new FlowProducer(redisOptions()));
    const node = { ...PROCESS, queueName: name };
    const { job: parent } = await flows.add({ ...node, children: [node] });
    await runNext();
    await flows.add({ ...node, children: [node] });

    expect((await importInProcess("--drain")).left).toEqual({
      "part of a flow; let BullMQ finish it": 3,
    });
    expect(Object.values(await parent.getChildrenValues())).toEqual(["done"]);
  });

  test("--drain keeps the jobs and schedulers that changed during or after an import", async () => {
    const add = () => queue.add("process", {}, { delay: HOUR_MS });
    const [edited, reprioritized, postponed, promoted] = await Promise.all([
      add(),
      add(),
      add(),
      add(),
      add(),
    ]);
    await queue.upsertJobScheduler("daily", DAILY, PROCESS);
    const url = await startProxy(async (method): Promise<ProxyAction> => {
      if (method === "PUT")
        await queue.upsertJobScheduler("daily", DAILY, { ...PROCESS, data: [2] });
      else {
        await edited.updateData([2]);
        await reprioritized.changePriority({ priority: 3 });
        await postponed.changeDelay(DAY_MS);
        await promoted.promote();
      }
      return "forward";
    });

    expect(Object.values((await importInProcess("--drain", "--url", url)).left)).toEqual([1, 4, 1]);
    expect(skipReasons(await importInProcess("--drain"))).toMatch(
      /different data.*different priority.*different runAt.*exists with different data/s,
    );
    expect([await queue.count(), await queue.getJobSchedulersCount()]).toEqual([5, 1]);
  });

  test("--drain needs --allow-lossy for jobs that a task only approximates", async () => {
    await queue.add("process", {}, { attempts: 2, backoff: { type: "custom" } });
    await queue.add("process", {}, { attempts: 2, backoff: 2 * DAY_MS });
    await queue.add("process", {}, { attempts: 5_000 });
    await queue.add("process", {}, { jobId: "x".repeat(300) });
    await (await queue.add("process", {})).updateProgress({ row: 7 });
    await (await queue.add("process", {})).log("line");

    expect((await cli(args("--drain"))).stdout).toContain(
      "1 job: would lose its logs; pass --allow-lossy",
    );
    expect([await queue.count(), await pendingCount()]).toEqual([6, 0]);
    expect(Object.keys((await importInProcess("--drain", "--allow-lossy")).omitted)).toHaveLength(
      6,
    );
    expect([await queue.count(), await pendingCount()]).toEqual([0, 6]);
  });

  test("connected workers block the import, and failed jobs need --failed", async () => {
    closeAfterTest(new Worker(name, () => Promise.reject(new Error("no")), redisOptions()));
    await queue.add("process", {}, { attempts: 2 });
    await expect
      .poll(async () => [await queue.getFailedCount(), await queue.getWorkersCount()])
      .toEqual([1, 1]);

    expect((await cli(args())).stderr).toContain("1 connected BullMQ worker");
    await queue.pause();
    expect(skipReasons(await importInProcess("--drain"))).toContain("pass --failed");
    await importInProcess("--drain", "--failed");
    expect([...(await tasksByJobId()).values()]).toMatchObject([{ maxAttempts: 2 }]);
    expect(await queue.getFailedCount()).toBe(0);
  });
});

test("BullMQ 5 repeatable jobs keep their data and options", SLOW, async () => {
  const queue = closeAfterTest(new bullmq5.Queue(name, redisOptions()));
  const job = await queue.add("process", { a: 1 }, { repeat: DAILY, attempts: 4, priority: 2 });
  await queue.add("process", {}, { repeat: { ...DAILY, key: "limit", limit: 2 } });
  const startDate = new Date(Date.now() + 3 * DAY_MS);
  await queue.add("process", {}, { repeat: { ...DAILY, key: "later", startDate } });

  const report = await runImport("--drain");

  expect(await getSchedule(job.repeatJobKey)).toMatchObject({
    cron: DAILY.pattern,
    task: { data: { a: 1 }, maxAttempts: 4, priority: 3 },
  });
  expect([report.tasks, report.schedules]).toEqual([0, 3]);
  expect(await getSchedule("limit")).toMatchObject({ limit: 2 });
  expect(Date.parse(String((await getSchedule("later"))["nextAt"]))).toBeGreaterThanOrEqual(
    startDate.getTime(),
  );
  expect(await queue.getDelayed()).toEqual([]);
});

test("a pattern that BullMQ evaluated in a local zone needs --timezone", SLOW, async () => {
  // Computes the run times as a machine in India would.
  const repeatStrategy = (nowMs: number) =>
    bullmq6.defaultRepeatStrategy(nowMs, { ...DAILY, tz: "Asia/Kolkata" });
  const queue = closeAfterTest(
    new bullmq6.Queue(name, { ...redisOptions(), settings: { repeatStrategy } }),
  );
  await queue.upsertJobScheduler("local", { pattern: DAILY.pattern }, PROCESS);
  const scheduler = await queue.getJobScheduler("local");

  expect(skipReasons(await runImport("--drain"))).toContain("--timezone");
  await runImport("--drain", "--timezone", "Asia/Kolkata");
  expect(Date.parse(String((await getSchedule("local"))["nextAt"]))).toBe(scheduler?.next);
});

describe("batches", SLOW, () => {
  async function createBacklog(count: number, bytes: number): Promise<bullmq6.Queue> {
    const queue = closeAfterTest(new bullmq6.Queue(name, redisOptions()));
    await queue.addBulk(
      Array.from({ length: count }, () => ({ ...PROCESS, data: "x".repeat(bytes) })),
    );
    return queue;
  }

  test("200 jobs of 180 KB are imported in requests under 1 MiB", async () => {
    const queue = await createBacklog(200, 180_000);
    let largest = 0;
    const url = await startProxy((_method, bytes) => {
      largest = Math.max(largest, bytes);
      return "forward";
    });

    await runImport("--drain", "--url", url);

    expect([await pendingCount(), await queue.count()]).toEqual([200, 0]);
    expect(largest).toBeLessThan(2 ** 20);
  });

  test.each(["reject", "disconnect"] as const)(
    "a batch over a proxy's limit is split: %s",
    async (action) => {
      const queue = await createBacklog(8, 40_000);
      await queue.add("process", "x".repeat(200_000));
      const url = await startProxy((_method, bytes) => (bytes > 100_000 ? action : "forward"));

      await runImport("--drain", "--url", url);

      expect([await pendingCount(), await queue.count()]).toEqual([8, 1]);
    },
  );

  test("a killed import resumes without duplicates", async () => {
    await createBacklog(500, 1);
    let batches = 0;
    const url = await startProxy(() => {
      batches += 1;
      if (batches === 1) return "forward";
      child.kill("SIGKILL");
      return "disconnect";
    });
    const child = startCli(args("--url", url));
    await waitForExit(child);
    expect(await pendingCount()).toBe(200);

    await runImport();

    expect(await pendingCount()).toBe(500);
  });
});

test("bad arguments are reported with their cause", SLOW, async () => {
  expect((await cli(args())).stderr).toContain(`there is no queue ${name} with the prefix bull`);
  expect((await cli(args("--into", "a b"))).stderr).toContain("set it with --into");
  expect((await cli(["import", "bullmq", "localhost", "--queue", "a"])).code).toBe(2);
});

test("a job that an example handler would run stays, and the command fails", SLOW, async () => {
  const queue = closeAfterTest(new bullmq6.Queue(name, redisOptions()));
  for (const type of ["process", "sleep"]) await queue.add(type, {});
  await queue.upsertJobScheduler("nap", DAILY, { name: "sleep" });

  const report = await runImport("--drain");

  expect(report.tasks).toBe(1);
  expect(skipReasons(report).match(/"sleep" is a built-in type/g)).toHaveLength(2);
  expect(await runImport("--drain", "--type", "process")).toMatchObject({ tasks: 1, schedules: 1 });
});
