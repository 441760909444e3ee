// Programs that process jobs and listen to their events.
import { DelayedError, UnrecoverableError, Worker } from "bullmq";
import { waitFor } from "../../../support/wait-for.js";
import {
  gate,
  HOUR_MS,
  namesOf,
  outcomeOf,
  type TestJob,
  waitForCounts,
  viewOf,
} from "./application.js";
import type { Program } from "./program.js";

const SANDBOXED_PROCESSOR = new URL("sandboxed-processor.mjs", import.meta.url);
/** Timers and `Date.now()` round differently. */
const ROUNDING_MS = 5;
const PRIORITY_CHANGES: readonly [from: number, to: number, lifo: boolean][] = [
  [0, 3, false],
  [0, 3, true],
  [5, 0, false],
  [5, 0, true],
  [5, 3, false],
  [3, 3, false],
];

const gapsOf = (timesMs: readonly number[]): number[] =>
  timesMs.slice(1).map((timeMs, index) => timeMs - (timesMs[index] ?? 0) + ROUNDING_MS);

export const WORKER_PROGRAMS: readonly Program[] = [
  {
    title: "a delayed job waits, and its processor sees when it was added",
    async run(app) {
      const queue = app.queue();
      const added = await queue.add("reminder", {}, { delay: 200 });
      app.worker(({ timestamp }) =>
        Promise.resolve({
          hasTimestamp: timestamp === added.timestamp,
          hasWaited: Date.now() + ROUNDING_MS >= timestamp + 200,
        }),
      );
      await waitForCounts(queue, { completed: 1 });
      return { job: await viewOf(queue, added.id) };
    },
    expected: { job: { returnvalue: { hasTimestamp: true, hasWaited: true } } },
  },
  {
    title: "a job is retried with exponential backoff, fails, and can be retried manually",
    async run(app) {
      const queue = app.queue();
      const backoff = { type: "exponential", delay: 80 };
      const job = await queue.add("charge", {}, { attempts: 3, backoff });
      const startsMs: number[] = [];
      app.worker(({ attemptsMade }) => {
        if (startsMs.push(Date.now()) > 3) return Promise.resolve("paid");
        throw new RangeError(`declined ${attemptsMade}`);
      });
      await waitForCounts(queue, { failed: 1 });
      const hasWaited = gapsOf(startsMs).map((gapMs, index) => gapMs >= 80 * 2 ** index);
      const failed = await viewOf(queue, job.id);
      await job.retry();
      await waitForCounts(queue, { completed: 1 });
      return {
        hasWaited,
        failed,
        retried: await viewOf(queue, job.id),
        again: await outcomeOf(job.retry()),
      };
    },
    expected: {
      hasWaited: [true, true],
      failed: { attemptsMade: 3, failedReason: "declined 2" },
      retried: { returnvalue: "paid" },
    },
  },
  {
    title: "a custom backoff or an UnrecoverableError stops the retries",
    async run(app) {
      const queue = app.queue({ defaultJobOptions: { attempts: 5, backoff: { type: "custom" } } });
      const [flaky, fatal] = [await queue.add("flaky", {}), await queue.add("fatal", {})];
      const calls: unknown[] = [];
      const backoffStrategy = (attemptsMade: number, type?: string, error?: Error): number =>
        calls.push([attemptsMade, type, error?.message]) < 2 ? 20 : -1;
      app.worker(
        ({ name }) =>
          Promise.reject(name === "fatal" ? new UnrecoverableError("gone") : new Error("busy")),
        { settings: { backoffStrategy } },
      );
      await waitForCounts(queue, { failed: 2 });
      return { calls, flaky: await viewOf(queue, flaky.id), fatal: await viewOf(queue, fatal.id) };
    },
    expected: { flaky: { attemptsMade: 2 }, fatal: { attemptsMade: 1, failedReason: "gone" } },
  },
  {
    title: "a worker emits the events of its jobs",
    async run(app) {
      const queue = app.queue();
      await queue.addBulk(["good", "bad"].map((name) => ({ name, data: {} })));
      const seen: string[] = [];
      const worker = app.worker(async (job) => {
        await job.updateProgress(50);
        if (job.name === "bad") throw new Error("no disk");
        return "ok";
      });
      worker.on("active", ({ name }, previous) => seen.push(`active ${name} ${previous}`));
      worker.on("progress", ({ name }, value) =>
        seen.push(`progress ${name} ${JSON.stringify(value)}`),
      );
      worker.on("completed", ({ name }, value) => seen.push(`completed ${name} ${String(value)}`));
      worker.on("failed", (job, error) => seen.push(`failed ${job?.name} ${error.message}`));
      worker.on("closed", () => seen.push("closed"));
      let isDrained = false;
      worker.on("drained", () => (isDrained = true));
      await waitFor("the worker has drained the queue", () => isDrained && seen.length === 6);
      await worker.close();
      return { seen };
    },
    expected: {
      seen: [
        ...["active good waiting", "progress good 50", "completed good ok"],
        ...["active bad waiting", "progress bad 50", "failed bad no disk", "closed"],
      ],
    },
  },
  {
    title: "QueueEvents reports each job's lifecycle, and waitUntilFinished returns its outcome",
    async run(app) {
      const [queue, events] = [app.queue(), await app.events()];
      const seen: Record<string, unknown[]> = { good: [], bad: [], dropped: [] };
      const kinds = [
        "added",
        "waiting",
        "delayed",
        "active",
        "progress",
        "completed",
        "failed",
      ] as const;
      for (const kind of [...kinds, "retries-exhausted", "duplicated", "removed"] as const) {
        events.on(kind, ({ jobId, delay, ...fields }: { jobId: string; delay?: unknown }) =>
          seen[jobId]?.push({ kind, ...fields, delay: typeof delay }),
        );
      }
      const good = await queue.add("a", {}, { jobId: "good" });
      await queue.add("a", {}, { jobId: "good" });
      const bad = await queue.add("b", {}, { jobId: "bad", attempts: 2 });
      const dropped = await queue.add("c", {}, { jobId: "dropped", delay: HOUR_MS });
      const outcomes = Promise.all(
        [good, bad].map((job) => outcomeOf(job.waitUntilFinished(events))),
      );
      app.worker(async (job) => {
        if (job.id === "bad") throw new Error("no route");
        await job.updateProgress({ page: 1 });
        return { pages: 1 };
      });
      await outcomes;
      await dropped.remove();
      await waitFor("the last event has arrived", () => seen["dropped"]?.length === 3);
      return { seen, outcomes: await outcomes, late: await good.waitUntilFinished(events) };
    },
    expected: { outcomes: [{ pages: 1 }, "no route"], late: { pages: 1 } },
  },
  {
    title: "an attempt ends after any backoff and any error",
    async run(app) {
      const queue = app.queue();
      const backoffs = [Date.now() + 5_000, 3_660 * 24 * HOUR_MS - 1, 1e30];
      for (const backoff of backoffs) await queue.add("far", "no", { attempts: 2, backoff });
      for (const text of ["\ud800", "\0", "\u0001", "€"]) await queue.add("odd", text);
      await queue.upsertJobScheduler("rare", { every: 1e12 }, { data: "no" });
      app.worker(({ data }) => Promise.reject(new Error(String(data).repeat(300_000))));
      await waitForCounts(queue, { active: 0, delayed: 4, failed: 5 });
      return { made: (await queue.getDelayed()).map(({ attemptsMade }) => attemptsMade).sort() };
    },
    expected: { made: [0, 1, 1, 1] },
  },
  {
    title: "a long log is kept whole",
    async run(app) {
      const queue = app.queue();
      const lines = Array.from({ length: 1_500 }, (_, n) => `${n}`.padEnd(100, "."));
      const large = Array.from({ length: 120 }, () => "€".repeat(65_000));
      const texts = [lines, [`.${"😀".repeat(70_000)}`], large];
      for (const index of texts.keys()) await queue.add("verbose", index);
      app.worker((job) => Promise.all(texts[Number(job.data)].map((line) => job.log(line))));
      await waitForCounts(queue, { completed: 3 });
      const logs = await Promise.all(["1", "2", "3"].map((id) => queue.getJobLogs(id)));
      return {
        count: logs[0].count,
        isWhole: logs.map((log, index) => log.logs.join("") === texts[index].join("")),
      };
    },
    expected: { count: 1_500, isWhole: [true, true, true] },
  },
  {
    title: "logs and progress are readable while a job runs and afterwards",
    async run(app) {
      const queue = app.queue();
      const { id = "" } = await queue.add("import", {}, { keepLogs: 3 });
      const [reported, finish] = [gate(), gate()];
      const lengths: number[] = [];
      app.worker(async (job) => {
        for (const line of ["one", "two", "three\nlines", "four"])
          lengths.push(await job.log(line));
        await job.updateProgress({ rows: 4 });
        reported.open();
        await finish.opened;
      });
      await reported.opened;
      const running = { job: await viewOf(queue, id), ...(await queue.getJobLogs(id)) };
      finish.open();
      await waitForCounts(queue, { completed: 1 });
      await queue.addJobLog(id, "audited");
      const newest = await queue.getJobLogs(id, 0, 1, false);
      return { lengths, running, newest, finished: await viewOf(queue, id) };
    },
    expected: {
      running: {
        job: { state: "active", progress: { rows: 4 } },
        logs: ["two", "three\nlines", "four"],
      },
      newest: { logs: ["audited", "four"] },
    },
  },
  {
    title: "a limiter is shared by the workers of a queue",
    async run(app) {
      const queue = app.queue();
      await queue.addBulk(Array.from({ length: 5 }, () => ({ name: "call", data: {} })));
      const beginMs = Date.now();
      const startsMs: number[] = [];
      const options = { concurrency: 5, limiter: { max: 2, duration: 300 } };
      for (let n = 0; n < 2; n++)
        app.worker(() => Promise.resolve(startsMs.push(Date.now())), options);
      await waitForCounts(queue, { completed: 5 });
      const earliestMs = (index: number): number =>
        beginMs + Math.floor(index / 2) * 300 - ROUNDING_MS;
      return { isInWindow: startsMs.map((startMs, index) => startMs >= earliestMs(index)) };
    },
    expected: { isInWindow: [true, true, true, true, true] },
  },
  {
    title: "a processor can rate-limit its queue without using an attempt",
    async run(app) {
      const queue = app.queue();
      const { id } = await queue.add("call", {});
      const startsMs: number[] = [];
      app.worker(
        async () => {
          if (startsMs.push(Date.now()) > 1) return;
          await queue.rateLimit(200);
          throw Worker.RateLimitError();
        },
        { limiter: { max: 100, duration: 100 } },
      );
      await waitForCounts(queue, { completed: 1 });
      return {
        hasWaited: gapsOf(startsMs).map((gapMs) => gapMs >= 200),
        job: await viewOf(queue, id),
      };
    },
    expected: { hasWaited: [true], job: { attemptsMade: 1, attemptsStarted: 2 } },
  },
  {
    title: "a running worker can be paused, resumed and resized",
    async run(app) {
      const queue = app.queue();
      const [first, rest] = [gate(), gate()];
      const started: string[] = [];
      const worker = app.worker(({ name }) => (started.push(name) === 1 ? first : rest).opened);
      await worker.waitUntilReady();
      await worker.pause();
      await queue.addBulk(["a", "b", "c", "d", "e"].map((name) => ({ name, data: {} })));
      await waitForCounts(queue, { waiting: 5, active: 0 });
      const whilePaused = [...started];
      await worker.resume();
      await waitFor("one job has started", () => started.length === 1);
      worker.concurrency = 3;
      first.open();
      await waitFor("three more jobs have started", () => started.length === 4);
      await waitForCounts(queue, { completed: 1, active: 3, waiting: 1 });
      const resized = started.toSorted();
      rest.open();
      await waitForCounts(queue, { completed: 5 });
      return { whilePaused, resized };
    },
    expected: { whilePaused: [], resized: ["a", "b", "c", "d"] },
  },
  {
    title: "global concurrency limits all workers together",
    async run(app) {
      const queue = app.queue();
      await queue.setGlobalConcurrency(2);
      await queue.addBulk(Array.from({ length: 6 }, () => ({ name: "a", data: {} })));
      const finish = gate();
      const workers = [1, 2].map(() => app.worker(() => finish.opened, { concurrency: 3 }));
      await Promise.all(workers.map((worker) => worker.waitUntilReady()));
      await waitForCounts(queue, { active: 2, waiting: 4 });
      const full = [await queue.isMaxed(), await queue.getGlobalConcurrency()];
      finish.open();
      await waitForCounts(queue, { completed: 6 });
      return { full };
    },
    expected: { full: [true, 2] },
  },
  {
    title: "getNextJob returns jobs that can be finished only with their token",
    async run(app) {
      const queue = app.queue();
      await queue.addBulk(["a", "b"].map((name) => ({ name, data: {} })));
      const worker = app.worker(null);
      const a = await worker.getNextJob("token-a");
      const b = await worker.getNextJob("token-b");
      const none = await worker.getNextJob("token-c", { block: false });
      const locks = [await a.extendLock("token-a", 60_000), await a.extendLock("token-b", 60_000)];
      const wrongToken = await outcomeOf(a.moveToCompleted("stolen", "token-b", false));
      await a.moveToCompleted("done", "token-a", false);
      await b.moveToFailed(new Error("rejected"), "token-b", false);
      return { none, locks, wrongToken, a: await viewOf(queue, "1"), b: await viewOf(queue, "2") };
    },
    expected: {
      none: undefined,
      locks: [1, 0],
      a: { returnvalue: "done" },
      b: { failedReason: "rejected" },
    },
  },
  {
    title: "a job returns to the queue with the priority that it was given while active",
    async run(app) {
      const [queue, worker] = [app.queue(), app.worker(null)];
      const error = new Error("again");
      const ends: Record<string, (job: TestJob) => Promise<unknown>> = {
        retry: (job) => job.moveToFailed(error, "token", false),
        wait: (job) => job.moveToWait("token"),
        delay: (job) => job.moveToDelayed(Date.now() + HOUR_MS, "token").then(() => job.promote()),
      };
      const orders: Record<string, string> = {};
      for (const [name, end] of Object.entries(ends)) {
        for (const [from, to, lifo] of PRIORITY_CHANGES) {
          await queue.add("X", {}, { priority: from, lifo, attempts: 2, delay: HOUR_MS });
          // The job now waits without its priority, which its next attempt has again.
          await queue.promoteJobs();
          const job = await worker.getNextJob("token");
          await queue.addBulk(
            [0, 3, 5].map((priority) => ({ name: `${priority}`, data: {}, opts: { priority } })),
          );
          if (to !== from)
            await (await queue.getJob(job.id ?? ""))?.changePriority({ priority: to });
          await end(job);
          const waiting = await queue.getJobs(["waiting", "prioritized"], 0, -1, true);
          orders[`${name} from ${from} to ${to}${lifo ? ", lifo" : ""}`] =
            namesOf(waiting).join("");
          await queue.drain();
        }
      }
      return orders;
    },
    expected: {
      "retry from 0 to 3": "03X5",
      "retry from 0 to 3, lifo": "03X5",
      "retry from 5 to 0, lifo": "X035",
      "retry from 3 to 3": "03X5",
      "wait from 5 to 0": "X035",
      "wait from 0 to 3": "0X35",
      "delay from 5 to 3": "03X5",
    },
  },
  {
    title: "a processor saves a checkpoint and continues after a delay",
    async run(app) {
      const queue = app.queue();
      const { id } = await queue.add("wizard", 0);
      app.worker(async (job, token) => {
        if (job.data === 2) return "finished";
        await job.updateData(Number(job.data) + 1);
        await job.moveToDelayed(Date.now() + 20, token);
        throw new DelayedError();
      });
      await waitForCounts(queue, { completed: 1 });
      return { job: await viewOf(queue, id) };
    },
    expected: { job: { data: 2, attemptsMade: 1, attemptsStarted: 3 } },
  },
  {
    title: "cancelJob aborts the processor's signal",
    async run(app) {
      const queue = app.queue();
      const { id = "" } = await queue.add("render", {});
      const started = gate();
      const worker = app.worker(
        (_job, _token, signal) =>
          new Promise((_, reject) => {
            signal?.addEventListener("abort", () => reject(new Error(String(signal.reason))));
            started.open();
          }),
      );
      await started.opened;
      const found = [worker.cancelJob("missing"), worker.cancelJob(id, "user left")];
      await waitForCounts(queue, { failed: 1 });
      return { found, job: await viewOf(queue, id) };
    },
    expected: { found: [false, true], job: { failedReason: "user left" } },
  },
  ...[false, true].map((useWorkerThreads): Program => ({
    title: `a sandboxed processor runs in a ${useWorkerThreads ? "thread" : "process"}`,
    async run(app) {
      const queue = app.queue();
      await queue.addBulk([21, "text"].map((data) => ({ name: "double", data })));
      const worker = app.worker(SANDBOXED_PROCESSOR, { useWorkerThreads });
      await waitForCounts(queue, { completed: 1, failed: 1 });
      await worker.close();
      // A sandbox does not wait for its log lines to be stored.
      await waitFor("the line is stored", async () => (await queue.getJobLogs("1")).count > 0);
      const { logs } = await queue.getJobLogs("1");
      return { good: await viewOf(queue, "1"), bad: await viewOf(queue, "2"), logs };
    },
    expected: {
      good: { returnvalue: 42, progress: 100 },
      bad: { failedReason: "text is not a number" },
      logs: ["doubling 21"],
    },
  })),
];
