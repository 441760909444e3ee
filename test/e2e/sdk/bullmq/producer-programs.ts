// Programs that add, read, change and remove jobs.
import { waitFor } from "../../../support/wait-for.js";
import {
  gate,
  HOUR_MS,
  namesOf,
  outcomeOf,
  runAndRecordOrder,
  type TestJob,
  waitForCounts,
  viewOf,
} from "./application.js";
import type { Program } from "./program.js";

const failOnRequest = ({ name, data }: TestJob): Promise<string> =>
  data === "fail" ? Promise.reject(new Error(`${name} failed`)) : Promise.resolve(name);

export const PRODUCER_PROGRAMS: readonly Program[] = [
  {
    title: "addBulk numbers its jobs, and they run in order",
    async run(app) {
      const jobs = Array.from({ length: 30 }, (_, n) => ({ name: `row-${n}`, data: { n } }));
      const added = await app.queue().addBulk(jobs);
      return { ids: added.map(({ id }) => id), order: await runAndRecordOrder(app, 30) };
    },
    expected: {
      ids: Array.from({ length: 30 }, (_, n) => String(n + 1)),
      order: Array.from({ length: 30 }, (_, n) => `row-${n}`),
    },
  },
  {
    title: "data and results are plain JSON",
    async run(app) {
      const queue = app.queue();
      const values = [null, 0, "", "é\u0000😀", [1.5], { $type: "Date", at: new Date(0) }, 2 ** 60];
      const jobs = await queue.addBulk([...values, undefined].map((data) => ({ name: "a", data })));
      app.worker(({ data }) => Promise.resolve(data));
      await waitForCounts(queue, { completed: jobs.length });
      const views = await Promise.all(jobs.map(({ id }) => viewOf(queue, id)));
      return { views, withDate: views[5] };
    },
    expected: { withDate: { returnvalue: { $type: "Date", at: "1970-01-01T00:00:00.000Z" } } },
  },
  {
    title: "a queue named {mail} is distinct from mail, and runs jobs named by URLs",
    async run(app) {
      const queue = app.queue({}, "{mail}");
      const names = ["https://example.org/inbox?a=1&b=ü#c", "", "two words"];
      for (const name of names) await queue.add(name, {});
      const others = [app.queue({}, "mail"), app.queue({ prefix: "other" }, "{mail}")];
      const elsewhere = await Promise.all(others.map((other) => other.count()));
      const seen: string[] = [];
      app.worker((job) => Promise.resolve(seen.push(`${job.queueName} ${job.name}`)), {}, "{mail}");
      await waitForCounts(queue, { completed: 3 });
      return { seen, elsewhere };
    },
    expected: {
      seen: ["{mail} https://example.org/inbox?a=1&b=ü#c", "{mail} ", "{mail} two words"],
      elsewhere: [0, 0],
    },
  },
  {
    title: "a jobId is per queue, and lasts until its job is removed",
    async run(app) {
      const [queue, other] = [app.queue(), app.queue({}, `${app.name}-other`)];
      const jobId = "user/7 avatar";
      await queue.add("first", 1, { jobId });
      await queue.add("while waiting", 2, { jobId });
      await other.add("elsewhere", 3, { jobId });
      await runAndRecordOrder(app, 1);
      await queue.add("while completed", 4, { jobId });
      const kept = await viewOf(queue, jobId);
      const removal = await queue.remove(jobId);
      const removed = [await viewOf(queue, jobId), await queue.getJobState(jobId)];
      await queue.add("again", 5, { jobId });
      const [again, elsewhere] = [await viewOf(queue, jobId), await viewOf(other, jobId)];
      return { kept, removal, removed, again, elsewhere };
    },
    expected: {
      kept: { name: "first", state: "completed" },
      removed: [undefined, "unknown"],
      again: { name: "again", state: "waiting" },
      elsewhere: { name: "elsewhere" },
    },
  },
  {
    title: "removeOnComplete and removeOnFail remove a job and free its ID",
    async run(app) {
      const queue = app.queue({
        defaultJobOptions: { removeOnComplete: true, removeOnFail: true },
      });
      await queue.add("good", "pass", { jobId: "good" });
      await queue.add("bad", "fail", { jobId: "bad" });
      await queue.add("kept", "pass", { removeOnComplete: false });
      const worker = app.worker(failOnRequest);
      await waitForCounts(queue, { waiting: 0, active: 0, completed: 1, failed: 0 });
      await worker.close();
      const removed = [await viewOf(queue, "good"), await viewOf(queue, "bad")];
      await queue.add("again", "pass", { jobId: "bad" });
      return { removed, left: namesOf(await queue.getJobs(["completed", "failed", "waiting"])) };
    },
    expected: { removed: [undefined, undefined], left: ["kept", "again"] },
  },
  {
    title: "a retention count keeps the newest jobs",
    async run(app) {
      const defaultJobOptions = { removeOnComplete: { count: 2 }, removeOnFail: 1 };
      const queue = app.queue({ defaultJobOptions });
      const worker = app.worker(failOnRequest);
      for (const name of "abcdef") {
        await queue.add(name, name < "e" ? "pass" : "fail");
        await waitForCounts(queue, { waiting: 0, active: 0 });
      }
      await worker.close();
      await waitForCounts(queue, { completed: 2, failed: 1 });
      return {
        completed: namesOf(await queue.getCompleted()),
        failed: namesOf(await queue.getFailed()),
      };
    },
    expected: { completed: ["d", "c"], failed: ["f"] },
  },
  {
    title: "counts and lists report every state, and an active job cannot be removed",
    async run(app) {
      const queue = app.queue();
      await queue.add("done", "pass");
      await queue.add("broken", "fail");
      const worker = app.worker(failOnRequest);
      await waitForCounts(queue, { completed: 1, failed: 1 });
      await worker.close();
      // On a mesh, a worker that has run short jobs prefetches more, and those count as active.
      const busy = await queue.add("busy", {});
      const started = gate();
      app.worker(() => new Promise(started.open));
      await started.opened;
      await queue.addBulk(["w1", "w2", "w3"].map((name) => ({ name, data: {} })));
      await queue.add("urgent", {}, { priority: 2 });
      await queue.add("later", {}, { delay: 2 * HOUR_MS });
      await queue.add("sooner", {}, { delay: HOUR_MS });
      const lists: Record<string, unknown> = {};
      for (const state of [
        "waiting",
        "active",
        "delayed",
        "prioritized",
        "completed",
        "failed",
      ] as const) {
        lists[state] = namesOf(await queue.getJobs([state], 0, -1, true));
        lists[`${state}, descending`] = namesOf(await queue.getJobs([state]));
      }
      return {
        counts: await queue.getJobCounts(),
        unfinished: await queue.count(),
        byPriority: await queue.getCountsPerPriority([0, 1, 2]),
        lists,
        page: namesOf(await queue.getWaiting(1, 2)),
        removal: await outcomeOf(busy.remove()),
      };
    },
    expected: {
      counts: { waiting: 3, active: 1, delayed: 2, prioritized: 1, completed: 1, failed: 1 },
      page: ["w2", "w3"],
      removal: "Job 3 could not be removed because it is locked by another worker",
    },
  },
  {
    title: "drain, clean and obliterate remove jobs",
    async run(app) {
      const queue = app.queue();
      await queue.addBulk(["pass", "pass", "fail"].map((data) => ({ name: "old", data })));
      const worker = app.worker(failOnRequest);
      await waitForCounts(queue, { completed: 2, failed: 1 });
      await worker.close();
      await queue.addBulk(
        [{}, { priority: 1 }, { delay: HOUR_MS }].map((opts) => ({ name: "new", data: {}, opts })),
      );
      await queue.drain();
      const drained = await queue.getJobCounts();
      await queue.drain(true);
      const tooYoung = await queue.clean(HOUR_MS, 0, "completed");
      const cleaned = (await queue.clean(0, 0, "completed")).toSorted();
      const left = await queue.getJobCounts();
      await queue.obliterate();
      const obliterated = await queue.getJobCounts();
      await queue.add("fresh", {});
      return {
        drained,
        tooYoung,
        cleaned,
        left,
        obliterated,
        order: await runAndRecordOrder(app, 1),
      };
    },
    expected: {
      drained: { waiting: 0, prioritized: 0, delayed: 1 },
      cleaned: ["1", "2"],
      left: { completed: 0, delayed: 0, failed: 1 },
      obliterated: { failed: 0 },
      order: ["fresh"],
    },
  },
  {
    title: "updateData, promote, changeDelay and changePriority change a stored job",
    async run(app) {
      const queue = app.queue();
      const edited = await queue.add("edited", { version: 1 }, { priority: 3 });
      const raised = await queue.add("raised", {}, { priority: 7 });
      const promoted = await queue.add("promoted", {}, { delay: HOUR_MS });
      const rescheduled = await queue.add("hurried", {}, { delay: HOUR_MS, priority: 9 });
      await edited.updateData({ version: 2 });
      await raised.changePriority({ priority: 1 });
      await promoted.promote();
      await rescheduled.changeDelay(1);
      const errors = [await outcomeOf(promoted.promote()), await outcomeOf(edited.changeDelay(5))];
      const order = await runAndRecordOrder(app, 4);
      const [editedView, raisedView] = [
        await viewOf(queue, edited.id),
        await viewOf(queue, raised.id),
      ];
      await edited.remove();
      errors.push(await outcomeOf(edited.updateData({})));
      return { order, errors, editedView, raisedView };
    },
    expected: {
      order: ["promoted", "raised", "edited", "hurried"],
      editedView: { data: { version: 2 } },
      raisedView: { priority: 1 },
    },
  },
  {
    title: "deduplication lasts until the job finishes, or for its ttl, or replaces the job",
    async run(app) {
      const queue = app.queue();
      const add = async (
        name: string,
        deduplication: { id: string; ttl?: number; replace?: boolean },
        delay = 0,
      ) => (await queue.add(name, {}, { deduplication, delay })).id;
      const simple = [await add("simple", { id: "s" }), await add("ignored", { id: "s" })];
      const throttled = await add("throttled", { id: "t", ttl: HOUR_MS });
      const order = await runAndRecordOrder(app, 2);
      const debounce = { id: "d", ttl: HOUR_MS, replace: true };
      await add("replaced", debounce, HOUR_MS);
      await add("replacement", debounce, HOUR_MS);
      const isThrottled = (await add("ignored", { id: "t", ttl: HOUR_MS })) === throttled;
      const ownsKey = (await queue.getDeduplicationJobId("t")) === throttled;
      await add("after finish", { id: "s" });
      await queue.removeDeduplicationKey("t");
      await add("after release", { id: "t" });
      const [waiting, delayed] = [await queue.getWaiting(), await queue.getDelayed()].map(namesOf);
      return { simple, order, isThrottled, ownsKey, waiting, delayed };
    },
    expected: {
      simple: ["1", "1"],
      isThrottled: true,
      waiting: ["after finish", "after release"],
      delayed: ["replacement"],
    },
  },
  {
    title: "a scheduler repeats at an interval up to its limit",
    async run(app) {
      const queue = app.queue();
      const runs: unknown[] = [];
      await queue.upsertJobScheduler("sync:7", { every: 200, limit: 3 }, { name: "sync", data: 7 });
      app.worker(({ name, data, repeatJobKey }) =>
        Promise.resolve(runs.push([name, data, repeatJobKey])),
      );
      await waitForCounts(queue, { completed: 3, delayed: 0, waiting: 0, active: 0 });
      return { runs };
    },
    expected: { runs: [1, 2, 3].map(() => ["sync", 7, "sync:7"]) },
  },
  {
    title: "a cron scheduler is listed, replaced and removed with its next job",
    async run(app) {
      const queue = app.queue();
      const startDate = Date.UTC(new Date().getUTCFullYear() + 2, 0, 1);
      const template = { name: "report", data: { to: "ada" }, opts: { attempts: 2 } };
      await queue.upsertJobScheduler("daily", { pattern: "0 3 * * *", startDate }, template);
      const repeat = { pattern: "0 9 * * *", tz: "Europe/Paris", startDate };
      const next = await queue.upsertJobScheduler("daily", repeat, template);
      const schedulers = await queue.getJobSchedulers();
      const delayed = (await queue.getDelayed()).map(({ id }) => id);
      const direct = await outcomeOf(next.remove());
      const removals = [
        await queue.removeJobScheduler("daily"),
        await queue.removeJobScheduler("daily"),
      ];
      return { schedulers, delayed, direct, removals, left: await queue.getDelayedCount() };
    },
    expected: {
      schedulers: [{ key: "daily", pattern: "0 9 * * *", tz: "Europe/Paris" }],
      removals: [true, false],
      left: 0,
    },
  },
  {
    title: "a paused queue keeps its jobs until it is resumed",
    async run(app) {
      const queue = app.queue();
      await queue.pause();
      const job = await queue.add("held", {});
      let isIdle = false;
      app.worker(failOnRequest).on("drained", () => (isIdle = true));
      await waitFor("the worker has found no job", () => isIdle);
      const paused = [await queue.isPaused(), await job.getState(), await queue.getJobCounts()];
      await queue.resume();
      await waitForCounts(queue, { completed: 1 });
      return { paused, isPaused: await queue.isPaused() };
    },
    expected: { paused: [true, "waiting", { waiting: 1 }], isPaused: false },
  },
];
