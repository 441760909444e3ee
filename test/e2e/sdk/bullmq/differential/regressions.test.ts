// Programs that once lost jobs or hung on a mesh. Each runs on Redis too, which confirms its expectations.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, QueueEvents } from "bullmq";
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { MAX_WORKER_SLOTS } from "../../../../../src/contract/worker-protocol.js";
import { PAGE_SIZE } from "../../../../../src/sdk/bullmq/bulk-changes.js";
import { WorkerAgent } from "../../../../../src/worker/agent/worker-agent.js";
import { waitFor } from "../../../../support/wait-for.js";
import {
  Application,
  gate,
  HOUR_MS,
  namesOf,
  type TestJob,
  waitForCounts,
} from "../application.js";
import { Backend } from "./backends.js";
import { runEpisode } from "./episodes.js";
import { nextMillisecond } from "./processor.js";

/** These durations are the faults themselves, not waits for an outcome. */
const OUTAGE_MS = 2_000;
const SLOW_LINK_MS = 800;
const BLOCKED_MS = 6_000;

const range = (length: number) => Array.from({ length }, (_, index) => index);

const REDIS = { name: "Redis", start: () => Backend.onRedis({ appendOnly: true }) };
const ONE_NODE = { name: "one node", start: () => Backend.onMesh(1) };
const THREE_NODES = { name: "three nodes", start: () => Backend.onMesh(3) };

let backend: Backend;
let app: Application;
let queues = 0;

function useBackend(start: () => Promise<Backend>): void {
  beforeAll(async () => {
    backend = await start();
  }, 300_000);

  afterAll(() => backend.close());

  beforeEach(({ onTestFinished }) => {
    backend.select();
    const current = (app = new Application(`regression-${++queues}`, backend.connection));
    onTestFinished(async () => {
      await Promise.all([backend.kill(), current.close()]);
    });
  });
}

describe.for([REDIS, THREE_NODES])("on $name", { timeout: 180_000 }, ({ start }) => {
  useBackend(start);

  test("a job that is added while its namesake is being removed survives", async () => {
    const queue = app.queue();
    await queue.add("old", {}, { jobId: "a" });

    await Promise.all([queue.remove("a"), queue.add("new", {}, { jobId: "a" })]);

    expect(namesOf(await queue.getJobs())).toEqual(["new"]);
  });

  test.for(["delayed", "failed", "completed"] as const)(
    "a %s job keeps its priority when all such jobs are moved to waiting",
    async (state) => {
      const queue = app.queue();
      await queue.add("p5", {}, { priority: 5, delay: state === "delayed" ? HOUR_MS : 0 });
      const worker = app.worker(async () => {
        if (state === "failed") await Promise.reject(new Error("failed"));
      });
      await waitForCounts(queue, { [state]: 1 });
      await worker.close();
      await queue.add("p1", {}, { priority: 1 });
      nextMillisecond();

      await (state === "delayed" ? queue.promoteJobs() : queue.retryJobs({ state }));

      expect(namesOf(await queue.getJobs("prioritized", 0, -1, true))).toEqual(["p1", "p5"]);
    },
  );

  test("the next job is active before a listener lowers the concurrency", async () => {
    const queue = app.queue();
    const gates = range(12).map(gate);
    const worker = app.worker(async ({ data }) => gates[data as number]?.opened, {
      concurrency: 4,
    });
    await once(worker, "drained");
    let started = 0;
    worker.on("active", () => (started += 1));
    await queue.addBulk(range(12).map((data) => ({ name: "a", data })));
    await waitFor("every slot is taken", () => started === 4);

    for (const index of range(7)) {
      gates[index]?.open();
      await once(worker, "completed");
      if (index === 2) worker.concurrency = 2;
      await expect.poll(() => started).toBe([5, 6, 7, 7, 7, 8, 9][index]);
    }
  });

  test.for([false, true])(
    "upserts that race with a scheduler's jobs run each once, with removeOnComplete %s",
    async (removeOnComplete, { skip }) => {
      skip(backend.mesh === undefined, "Redis has the same race, in a shorter window");
      const started: unknown[] = [];
      app.worker(({ id }) => Promise.resolve(started.push(id)));
      const upsert = async (replica: number) => {
        backend.select();
        const queue = app.queue();
        while (started.length < 5) {
          // Each call begins just before an occurrence.
          await sleep(1_000 - ((Date.now() + 10 + 5 * replica) % 1_000));
          await queue.upsertJobScheduler(
            "s",
            { pattern: "* * * * * *" },
            { opts: { removeOnComplete } },
          );
        }
      };

      await Promise.all(range(3).map(upsert));

      expect(started).toEqual([...new Set(started)]);
    },
  );

  test("a slow upsert does not repeat an occurrence that another upsert has followed", async ({
    skip,
  }) => {
    skip(backend.mesh === undefined, "Redis has the same race, in a shorter window");
    const [slowBegan, slowResumes, jobStarted, workerResumes] = [gate(), gate(), gate(), gate()];
    const laterMs = Date.now() + HOUR_MS;
    const upsert = (repeatStrategy: (nowMs: number) => Promise<number> | number) =>
      app
        .queue({ settings: { repeatStrategy } })
        .upsertJobScheduler("s", { pattern: "* * * * *" }, { opts: { removeOnComplete: true } });
    let occurrenceMs = 0;
    const slow = upsert(async () => {
      slowBegan.open();
      await slowResumes.opened;
      return occurrenceMs;
    });
    await slowBegan.opened;
    await upsert((nowMs) => (occurrenceMs = nowMs + 1));
    const repeatStrategy = async () => {
      jobStarted.open();
      await workerResumes.opened;
      return laterMs;
    };
    const worker = app.worker(() => Promise.resolve(), { settings: { repeatStrategy } });

    // This upsert adds the next job before the worker can.
    await jobStarted.opened;
    await upsert(() => laterMs);
    workerResumes.open();
    await once(worker, "completed");
    slowResumes.open();

    expect((await slow).id).toBe(`repeat:s:${laterMs}`);
  });

  test("a number and its text are the same deduplication ID", async () => {
    const queue = app.queue();
    for (const id of [7, "7", "8", 8])
      await queue.add("a", {}, { deduplication: { id: id as string } });

    expect(await queue.count()).toBe(2);
    expect(await queue.getDeduplicationJobId("7")).toBe("1");
    expect(await queue.removeDeduplicationKey("7")).toBe(1);
  });

  test.for([
    [7, "7"],
    ["7", 7],
  ])("the deduplication ID %j is replaced and followed by %j", async ([first, second]) => {
    const [queue, worker] = [app.queue(), app.worker(null)];
    const add = (name: string, id: unknown, rule: object, delay = 0) =>
      queue.add(name, {}, { delay, deduplication: { id: id as string, ...rule } });
    await add("replaced", first, { replace: true }, HOUR_MS);
    await add("owner", second, { replace: true });
    expect(namesOf(await queue.getJobs())).toEqual(["owner"]);

    const owner = await worker.getNextJob("token");
    await add("overwritten", first, { keepLastIfActive: true });
    await add("follower", second, { keepLastIfActive: true });
    expect(await queue.count()).toBe(0);
    await owner.moveToCompleted(1, "token", false);
    expect(namesOf(await queue.getWaiting())).toEqual(["follower"]);

    await queue.remove("4");
    expect(await queue.getDeduplicationJobId("7")).toBeNull();
  });

  test.for(["drain", "clean"] as const)(
    "%s frees the deduplication ID of a parent that it removes with its last child",
    async (call) => {
      const [queue, worker] = [app.queue(), app.worker(null)];
      const throttled = (id: string) => ({ deduplication: { id, ttl: HOUR_MS } });
      const ids = ["direct", "nested", "attached", "kept"];
      for (const id of ids) await queue.add(id, {}, { jobId: id, ...throttled(id) });
      const parents = [];
      for (const id of ids) parents.push(await worker.getNextJob(id));
      const under = (id: string) => ({ parent: { id, queue: queue.qualifiedName } });
      const leaf = { name: "leaf", queueName: queue.name };
      await queue.add("child", {}, under("direct"));
      await app.flows().add({ ...leaf, opts: under("nested"), children: [leaf] });
      await queue.add("child", {}, { jobId: "orphan" });
      await queue.add("child", {}, { jobId: "orphan", ...under("attached") });
      await queue.add("child", {}, under("kept"));
      await queue.add("child", {}, { ...under("kept"), delay: HOUR_MS });
      for (const parent of parents) await parent.moveToWaitingChildren(parent.name);

      await (call === "drain" ? queue.drain() : queue.clean(-HOUR_MS, 0, "wait"));

      for (const id of ids) await queue.add(id, {}, throttled(id));
      expect(namesOf(await queue.getWaiting())).toEqual(["direct", "nested", "attached"]);
    },
  );

  test("a job's number works as its ID", async () => {
    const queue = app.queue();
    const id = 1 as unknown as string;
    await queue.add("a", {});
    await queue.updateJobProgress(id, 50);
    await queue.addJobLog(id, "line");

    expect((await queue.getJob(id))?.progress).toBe(50);
    expect(await queue.getJobLogs(id)).toEqual({ count: 1, logs: ["line"] });
  });

  test("an upsert that replaces a scheduler's job keeps its offset", async () => {
    const queue = app.queue();
    await queue.upsertJobScheduler("s", { every: HOUR_MS, offset: 1_234 });
    await queue.upsertJobScheduler("s", { every: 2 * HOUR_MS });

    expect((await queue.getJobScheduler("s"))?.offset).toBe(1_234);
  });

  test("many idle workers hold two connections each at most, and a crash after a wake-up is detected", async () => {
    const names = range(12).map((n) => (n === 0 ? app.name : `${app.name}-${n}`));
    // Redis notices a crash only when the lock expires. A mesh must not wait for that.
    const locks = backend.mesh
      ? { lockDuration: 300_000 }
      : { lockDuration: 2_000, stalledInterval: 500 };
    const remote = backend.remote("idle");
    await Promise.all(names.map((name) => remote.request("work", name, locks, HOUR_MS)));
    const isIdle = async () => (await remote.request<number>("openSockets")) <= 2 * names.length;
    await waitFor("the workers are idle", isIdle, 60_000);
    const queue = app.queue();

    await queue.add("wake", {});
    await expect.poll(() => remote.request("recorded", app.name)).toEqual(["wake"]);
    // On a busy machine, a job can start before its worker has a witness.
    await app.queue({}, names[1]).add("later", {}, { delay: OUTAGE_MS });
    await expect.poll(() => remote.request("recorded", names[1])).toEqual(["later"]);
    await backend.kill("idle");
    app.worker(() => Promise.resolve(), locks);

    await waitForCounts(queue, { completed: 1 });
  });

  test("jobs that stall together are each reported before they complete", async () => {
    const options = { concurrency: 3, lockDuration: 2_000, stalledInterval: 500 };
    await app.queue().addBulk(range(3).map((data) => ({ name: "a", data })));
    const remote = backend.remote("stalled");
    await remote.request("work", app.name, options, HOUR_MS);
    await expect.poll(() => remote.request("recorded", app.name)).toHaveLength(3);
    await backend.kill("stalled");

    const stalledIds = new Set<unknown>();
    const wasReported: boolean[] = [];
    const worker = app.worker(() => Promise.resolve(), { ...options, lockDuration: 60_000 });
    worker.on("stalled", (id) => stalledIds.add(id));
    worker.on("completed", ({ id }) => wasReported.push(stalledIds.has(id)));

    await expect.poll(() => wasReported).toEqual([true, true, true]);
  });

  test("a parent whose failed child is trimmed starts before the waiting jobs", async () => {
    const node = (name: string) => ({ name, queueName: app.name });
    await app.flows().add({ ...node("parent"), children: [node("child")] });
    const queue = app.queue();
    await queue.add("trims", {}, { removeOnFail: 1 });
    await queue.add("last", {});
    const started: string[] = [];

    app.worker(({ name }) => {
      started.push(name);
      nextMillisecond();
      return Promise.reject(new Error("failed"));
    });

    await expect.poll(() => started).toEqual(["child", "trims", "parent", "last"]);
  });

  test("concurrent changes of two global limits both apply", async () => {
    const queue = app.queue();

    await Promise.all([queue.setGlobalConcurrency(3), queue.setGlobalRateLimit(5, 1_000)]);

    expect(await queue.getMeta()).toMatchObject({ concurrency: 3, max: 5, duration: 1_000 });
  });

  test.for([0, 1])(
    "concurrent adds share a deduplication ID if add %i has a job ID",
    { timeout: 15_000 },
    async (position) => {
      const queue = app.queue();
      const add = (index: number) =>
        queue.add("a", index, {
          deduplication: { id: "d" },
          ...(index === position && { jobId: "own" }),
        });

      const jobs = [...(await Promise.all([add(0), add(1)])), await add(2)];

      expect(jobs.map(({ id }) => id)).toEqual(range(3).map(() => (position === 0 ? "own" : "1")));
      expect((await queue.getJobs()).map(({ data }) => data)).toEqual([0]);
    },
  );

  test("deduplication.reschedule moves the delayed job", async () => {
    const queue = app.queue();
    const deduplication = { id: "d", reschedule: true };
    const { id = "" } = await queue.add("first", {}, { delay: HOUR_MS, deduplication });

    await queue.add("second", {}, { delay: 2 * HOUR_MS, deduplication });

    expect(await queue.getJob(id)).toMatchObject({ name: "first", delay: 2 * HOUR_MS });
  });

  test("a job fails if its processor throws an object with a numeric message", async () => {
    const queue = app.queue();
    const { id = "" } = await queue.add("a", {});

    const error = { message: 404 } as unknown as Error;
    app.worker(() => Promise.reject(error));

    await expect.poll(() => queue.getJobState(id)).toBe("failed");
    expect((await queue.getJob(id))?.failedReason).toBe("404");
  });

  test("a processor's calls wait while Redis restarts", async () => {
    const queue = app.queue();
    const calls: Record<string, (job: TestJob) => Promise<unknown>> = {
      updateProgress: (job) => job.updateProgress(50),
      updateData: (job) => job.updateData("new"),
      log: (job) => job.log("line"),
      getState: (job) => job.getState(),
      add: () => queue.add("later", {}, { delay: HOUR_MS, jobId: "later" }),
    };
    const names = Object.keys(calls);
    let [started, isRestarted] = [0, false];
    const run = async (job: TestJob) => {
      started += 1;
      while (!isRestarted) await Promise.all([calls[job.name]?.(job), sleep(20)]);
    };
    app.worker(run, { concurrency: names.length });
    await queue.addBulk(names.map((name) => ({ name, data: {} })));
    await waitFor("the jobs have started", () => started === names.length);

    await backend.restartRedis(OUTAGE_MS).finally(() => (isRestarted = true));

    await waitForCounts(queue, { active: 0, waiting: 0 });
    const failures = (await queue.getFailed()).map((job) => `${job.name}: ${job.failedReason}`);
    expect(failures).toEqual([]);
    expect(started).toBe(names.length);
  });

  test("getNextJob waits out an outage instead of reporting an empty queue", async () => {
    const queue = app.queue();
    const worker = app.worker(null);
    await worker.waitUntilReady();
    await queue.add("waiting", {});

    const restart = backend.restartRedis(2 * OUTAGE_MS);
    await sleep(200);
    const [job] = await Promise.all([worker.getNextJob("token", { block: false }), restart]);

    expect(job).toMatchObject({ name: "waiting" });
  });

  test("getNextJob does not take a mesh's wiped Redis for an empty queue", async () => {
    const worker = app.worker(null);
    await worker.waitUntilReady();
    for (const name of ["a", "b", "c"]) {
      await app.queue().add(name, {});
      if (backend.mesh !== undefined) await backend.redis.flush();

      expect((await worker.getNextJob(name, { block: false })).name).toBe(name);
    }
  });

  test("getNextJob waits for a job that is slow to reach the worker", async ({
    onTestFinished,
  }) => {
    const deliver = Reflect.get(WorkerAgent.prototype, "entryApplied");
    const slowLink = vi.spyOn(WorkerAgent.prototype, "entryApplied").mockImplementation(function (
      this: WorkerAgent,
      entry,
    ) {
      setTimeout(() => deliver.call(this, entry), SLOW_LINK_MS);
    });
    onTestFinished(() => slowLink.mockRestore());
    await app.queue().add("waiting", {});

    const job = await app.worker(null).getNextJob("token", { block: false });

    expect(job.name).toBe("waiting");
  });

  test("getNextJob sees an earlier moveToWait that was not awaited", async () => {
    await app.queue().addBulk(["a", "b"].map((name) => ({ name, data: {} })));
    const worker = app.worker(null);
    const first = await worker.getNextJob("first");

    const [, next] = await Promise.all([
      first.moveToWait("first"),
      worker.getNextJob("second", { block: false }),
    ]);

    expect(next.name).toBe("a");
  });

  test("concurrent calls of getNextJob each get a job, in order", async () => {
    await app.queue().addBulk(["a", "b", "c"].map((name) => ({ name, data: {} })));
    const worker = app.worker(null);

    const jobs = await Promise.all(
      range(4).map((n) => worker.getNextJob(`token-${n}`, { block: false })),
    );

    expect(jobs.map((job: TestJob | undefined) => job?.name)).toEqual(["a", "b", "c", undefined]);
  });

  test("a job keeps its lock while all servers restart", async () => {
    const queue = app.queue();
    const finish = gate();
    const runs: string[] = [];
    const run = async ({ name }: { name: string }) => {
      runs.push(name);
      if (name === "long") await finish.opened;
    };
    app.worker(run, { concurrency: 3 });
    await queue.add("long", {});
    await waitFor("the job has started", () => runs.length > 0);

    await backend.restartServers();
    // A job that has lost its lock would start before this one.
    await queue.add("probe", {}, { delay: OUTAGE_MS });
    await waitFor("the worker has reconnected", () => runs.includes("probe"));
    finish.open();

    await waitForCounts(queue, { completed: 2 });
    expect(runs).toEqual(["long", "probe"]);
  });

  test("bulk calls keep their order and results across pages and a leader change", async () => {
    const [queue, events] = [app.queue(), await app.events()];
    const [waiting, started]: string[][] = [[], []];
    events.on("waiting", ({ jobId, prev }) => prev === "delayed" && waiting.push(jobId));
    const timestamp = Date.now();
    const opts = (n: number) => ({
      timestamp,
      delay: HOUR_MS + n,
      ...(n % 100 === 7 && { deduplication: { id: `d${n}`, ttl: HOUR_MS } }),
    });
    const fill = async (): Promise<string[]> =>
      (
        await queue.addBulk(
          range(2 * PAGE_SIZE + 50).map((n) => ({ name: "job", data: {}, opts: opts(n) })),
        )
      ).map(({ id = "" }) => id);
    const ids = await fill();
    const worker = app.worker(
      ({ id = "", attemptsMade }) => {
        started.push(id);
        return attemptsMade === 0 ? Promise.reject(new Error("first")) : Promise.resolve();
      },
      { concurrency: 100, autorun: false },
    );

    const restarted = once(events, "waiting").then(() => backend.restartLeader());
    await Promise.all([queue.promoteJobs(), restarted]);
    await expect.poll(() => waiting, { timeout: 60_000 }).toEqual(ids);
    expect((await queue.getJobs("waiting", 0, -1, true)).map(({ id }) => id)).toEqual(ids);

    void worker.run();
    await waitForCounts(queue, { failed: ids.length });
    nextMillisecond();
    await queue.retryJobs();
    await waitForCounts(queue, { completed: ids.length });
    await worker.close();
    expect(started.toSorted()).toEqual([...ids, ...ids].sort());
    const job = await queue.getJob(ids[0]);
    expect([job?.attemptsMade, job?.attemptsStarted, job?.failedReason]).toEqual([2, 2, undefined]);

    nextMillisecond();
    const completed = await queue.getJobs("completed", 0, -1, true);
    const cleaned = await queue.clean(0, 0);
    expect(cleaned).toEqual(completed.map(({ id }) => id));
    expect(await queue.getDeduplicationJobId("d7")).toBeNull();

    const delayed = await fill();
    await queue.upsertJobScheduler("daily", {
      every: 24 * HOUR_MS,
      startDate: timestamp + 24 * HOUR_MS,
    });
    expect(await queue.clean(HOUR_MS, 0, "delayed")).toEqual([]);
    expect(await queue.clean(0, PAGE_SIZE + 10, "delayed")).toEqual(
      delayed.slice(0, PAGE_SIZE + 10),
    );
    await queue.drain(true);
    expect(namesOf(await queue.getJobs())).toEqual(["daily"]);
    expect(await queue.getDeduplicationJobId("d1007")).toBeNull();
  });
});

// These do not depend on replication, which would multiply their CPU time.
describe.for([REDIS, ONE_NODE])("long runs on $name", { timeout: 180_000 }, ({ start }) => {
  useBackend(start);

  test("a job stalls as often as maxStalledCount allows", async () => {
    const queue = app.queue();
    const { id = "" } = await queue.add("a", {});
    const options = { maxStalledCount: 21, concurrency: 30, stalledInterval: 50, lockDuration: 50 };
    const worker = app.worker(() => gate().opened, { ...options, skipLockRenewal: true });
    const hasStalled = async () => ((await queue.getJob(id))?.stalledCounter ?? 0) > 21;
    await waitFor("the job has used up its stalls", hasStalled, 120_000);
    // On a busy machine, such a short lock can expire before the failure is stored.
    await worker.close(true);
    app.worker(() => gate().opened, { ...options, lockDuration: 30_000 });

    await waitForCounts(queue, { failed: 1 });
    expect((await queue.getJob(id))?.failedReason).toBe("job stalled more than allowable limit");
  });

  test("a concurrency above the slots of a mesh's worker is reached", async () => {
    const [queue, finish] = [app.queue(), gate()];
    const concurrency = MAX_WORKER_SLOTS + 6;
    await queue.addBulk(range(concurrency + 4).map((data) => ({ name: "a", data })));
    let started = 0;
    app.worker(() => finish.opened, { concurrency }).on("active", () => (started += 1));

    await waitFor("every slot is taken", () => started === concurrency, 120_000);
    await waitForCounts(queue, { active: concurrency, waiting: 4 });
    expect(await queue.getWorkersCount()).toBe(1);
    finish.open();
    await waitForCounts(queue, { completed: concurrency + 4 });
    expect(started).toBe(concurrency + 4);
  });

  test("blocked and resumed listeners receive the results of removed jobs", async () => {
    const [queue, events, blocked] = [app.queue(), await app.events(), backend.remote("listener")];
    const recorded = () => blocked.request<[string, object][]>("recorded", app.name);
    let lastEventId = "";
    events.on("cleaned", (_, id) => (lastEventId = id));
    await blocked.request("listen", app.name);
    await waitFor("both listeners receive events", async () => {
      await queue.clean(HOUR_MS, 1);
      return (await recorded()).length > 0 && lastEventId !== "";
    });
    const live: unknown[] = [];
    events.on("completed", (event) => live.push(event));
    const expected = range(10).map((n) => ({ jobId: `j${n}`, returnvalue: n }));

    blocked.suspend();
    for (const n of range(10)) await queue.add("a", n, { jobId: `j${n}`, removeOnComplete: true });
    app.worker(({ data }) => Promise.resolve(data));
    await expect.poll(() => live).toMatchObject(expected);
    await sleep(BLOCKED_MS);
    blocked.resume();
    const resumed = new QueueEvents(app.name, { connection: app.connection, lastEventId });
    const replayed: unknown[] = [];
    resumed.on("completed", (event) => replayed.push(event));

    const received = async () => ({
      replayed,
      blocked: (await recorded()).flatMap(([name, event]) => (name === "completed" ? [event] : [])),
    });
    await expect
      .poll(received)
      .toMatchObject({ replayed: expected, blocked: expected })
      .finally(() => resumed.close());
  });

  test("a worker's removeOnFail spares jobs that opt out, and ends with the worker", async () => {
    const queue = app.queue();
    const fail = () => Promise.reject(new Error("no"));
    const failures: string[] = [];
    const run = async (options: object, count: number) => {
      const worker = app.worker(fail, options);
      worker.on("failed", (job) => failures.push(job?.name ?? ""));
      await waitFor(`${count} jobs have failed`, () => failures.length === count);
      await worker.close();
    };
    await queue.add("kept", {}, { removeOnFail: false });
    await queue.add("removed", {});
    await run({ removeOnFail: { count: 0 } }, 2);
    await queue.add("later", {});
    await run({}, 3);

    // The fault is a delayed deletion, so there is no condition to wait for.
    await sleep(backend.mesh ? BLOCKED_MS : 0);

    expect(namesOf(await queue.getFailed())).toEqual(["later", "kept"]);
  });

  test("300 concurrent debounced adds run once, with the last version", async () => {
    const queue = app.queue();
    const versions: unknown[] = [];
    await app.worker(({ data }) => Promise.resolve(versions.push(data))).waitUntilReady();
    const deduplication = { id: "d", ttl: HOUR_MS, extend: true, replace: true };

    await Promise.all(
      range(300).map((n) => queue.add("a", n + 1, { delay: HOUR_MS, deduplication })),
    );
    await queue.promoteJobs();

    await waitForCounts(queue, { delayed: 0, waiting: 0, active: 0 });
    expect(versions).toEqual([300]);
  });

  test("the flows of killed producers are complete or absent", async () => {
    for (const afterMs of range(8)) {
      const episode = { name: "killedProducer", call: "flow", size: 50, afterMs } as const;
      const own = new Application(`${app.name}-${afterMs}`, app.connection);

      const outcome = await runEpisode(episode, own, backend).finally(() => own.close());

      expect(outcome).toEqual({ partial: [], unlisted: 0 });
    }
  });

  test("a short list does not download the rest of the queue", async () => {
    const [queue, reader] = [app.queue(), backend.remote("peer")];
    const add = (count: number, opts = {}) =>
      queue.addBulk(range(count).map(() => ({ name: "a", data: "x".repeat(200), opts })));
    await add(500);
    const worker = app.worker(() => Promise.reject(new Error("no")), { concurrency: 50 });
    await waitForCounts(queue, { failed: 500 });
    await worker.close();
    await add(2_000, { priority: 1 });
    await add(10);
    await reader.request("call", app.name, {}, "count");
    const read = async (...call: unknown[]) => {
      const before = await reader.request<number>("bytesRead");
      const { length } = await reader.request<unknown[]>("call", app.name, {}, ...call);
      return { length, bytes: (await reader.request<number>("bytesRead")) - before };
    };

    const lists = [await read("getWaiting", 0, 9), await read("getFailed", -1, -1)];

    expect(lists.map(({ length }) => length)).toEqual([10, 1]);
    for (const { bytes } of lists) {
      expect(bytes).toBeGreaterThan(0);
      expect.soft(bytes).toBeLessThan(30_000);
    }
  });

  test("200 queues with workers and listeners start without an error event", async () => {
    const { connection } = app;
    const errors: string[] = [];
    const names = range(200).map((n) => `${app.name}-${n}`);
    const queues = names.map((name) => new Queue(name, { connection }));
    const listeners = names.map((name) => new QueueEvents(name, { connection }));
    let completed = 0;
    const workers = names.map((name) => app.worker(() => Promise.resolve(++completed), {}, name));
    for (const one of [...queues, ...listeners, ...workers] as NodeJS.EventEmitter[]) {
      one.on("error", ({ message }: Error) => errors.push(message));
    }

    try {
      await Promise.all(queues.map((queue) => queue.add("a", {})));
      await waitFor("every job has run", () => completed === names.length, 90_000);
      expect(errors).toEqual([]);
    } finally {
      await Promise.all([...queues, ...listeners].map((one) => one.close()));
    }
  });

  test("the job of a worker that is closed by force stays active until its lock expires", async () => {
    const [queue, started] = [app.queue(), gate()];
    await queue.add("abandoned", {});
    const options = { lockDuration: 5_000, stalledInterval: 100 };
    const closed = app.worker(() => new Promise(() => started.open()), options);
    await started.opened;
    await closed.close(true);

    const rerun = await new Promise<TestJob>((resolve) => {
      app.worker((job) => Promise.resolve(job).then(resolve), options);
    });

    expect(rerun.stalledCounter).toBe(1);
    expect(Date.now()).toBeGreaterThanOrEqual(rerun.timestamp + options.lockDuration);
  });
});
