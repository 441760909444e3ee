// Programs that rely on what Redis provides implicitly: ordered calls, any JSON and any number of calls.
import { isDeepStrictEqual } from "node:util";
import { HOUR_MS, runAndRecordOrder, waitForCounts } from "./application.js";
import type { Program } from "./program.js";

const NAMES = Array.from({ length: 30 }, (_, n) => `job-${n}`);

export const IMPLICIT_PROGRAMS: readonly Program[] = [
  {
    // The job can start before `add` returns, because the worker has its own connection.
    title: "a caller gets the result of a job that an idle worker starts immediately",
    async run(app) {
      const [queue, events] = [app.queue(), await app.events()];
      await app.worker(({ name }) => Promise.resolve(name)).waitUntilReady();
      const results = [];
      for (const name of NAMES) {
        const job = await queue.add(name, {});
        results.push(await job.waitUntilFinished(events));
      }
      return { results };
    },
    expected: { results: NAMES },
  },
  {
    title: "jobs with the same due time start in the order in which they were added",
    async run(app) {
      const queue = app.queue();
      const opts = { delay: 300, timestamp: Date.now() };
      await queue.addBulk(NAMES.map((name) => ({ name, data: {}, opts })));
      return { order: await runAndRecordOrder(app, NAMES.length) };
    },
    expected: { order: NAMES },
  },
  {
    title: "the last of several concurrent upserts of a scheduler wins",
    async run(app) {
      const queue = app.queue();
      await Promise.all(
        [1, 2, 3, 4].map((n) =>
          queue.upsertJobScheduler("s", { pattern: `0 ${n} 1 1 *` }, { data: n }),
        ),
      );
      return { data: (await queue.getDelayed()).map(({ data }) => data) };
    },
    expected: { data: [4] },
  },
  {
    title: "a scheduler can be upserted after its next job has been promoted and run",
    async run(app) {
      const queue = app.queue();
      const upsert = (data: string) =>
        queue.upsertJobScheduler("s", { pattern: "0 0 1 1 *" }, { data });
      await (await upsert("old")).promote();
      await runAndRecordOrder(app, 1);
      await upsert("new");
      return { data: (await queue.getDelayed()).map(({ data }) => data) };
    },
    expected: { data: ["new"] },
  },
  {
    title: "a parent runs once its failed child has been removed",
    async run(app) {
      const queueName = app.name;
      const children = [{ name: "child", queueName, opts: { removeOnFail: true } }];
      await app.flows().add({ name: "parent", queueName, children });
      app.worker(({ name }) =>
        name === "child" ? Promise.reject(new Error("no")) : Promise.resolve(),
      );
      const queue = app.queue();
      await waitForCounts(queue, { completed: 1 });
      return { completed: (await queue.getCompleted()).map(({ name }) => name) };
    },
    expected: { completed: ["parent"] },
  },
  {
    title: "a result may contain an unpaired surrogate, deep nesting or a large number",
    async run(app) {
      const [queue, events] = [app.queue(), await app.events()];
      const deep: unknown = JSON.parse(`${"[".repeat(150)}${"]".repeat(150)}`);
      const values = ["\ud83d", deep, 2 ** 60, { "bullmq:json": "1" }];
      app.worker(({ name }) => Promise.resolve(values[Number(name)]));
      const jobs = await queue.addBulk(
        values.map((_, index) => ({ name: String(index), data: {} })),
      );
      const awaited = await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
      const stored = await Promise.all(
        jobs.map(async ({ id = "" }) => (await queue.getJob(id))?.returnvalue),
      );
      return { isEqual: [awaited, stored].map((results) => isDeepStrictEqual(results, values)) };
    },
    expected: { isEqual: [true, true] },
  },
  {
    title: "thousands of calls can run concurrently",
    async run(app) {
      const queue = app.queue();
      const { id = "" } = await queue.add("a", {}, { delay: HOUR_MS });
      const states = await Promise.all(Array.from({ length: 3_000 }, () => queue.getJobState(id)));
      return { states: [...new Set(states)] };
    },
    expected: { states: ["delayed"] },
  },
];
