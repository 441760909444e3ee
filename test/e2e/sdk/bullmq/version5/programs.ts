// Programs written for BullMQ 5 that use what BullMQ 6 removed. Each returns what it observed.
import { createHash } from "node:crypto";
import { once } from "node:events";
import type * as Bullmq5 from "bullmq5";
import { waitFor } from "../../../../support/wait-for.js";
import { outcomeOf, type TestQueue, waitForCounts } from "../application.js";
import { createBoardClient } from "../bull-board-program.js";

/** So long that the runs of one program see the same slots. */
const EVERY = 10_000_000_000;
const YEARLY = "0 0 1 1 *";
const END_MS = Date.UTC(2100, 0);

export interface Context {
  readonly bullmq: typeof Bullmq5;
  readonly queue: Bullmq5.Queue;
  readonly options: Bullmq5.QueueBaseOptions;
  /** Closes the object after the program. */
  readonly track: <T extends { close(): Promise<void> }>(object: T) => T;
}

export interface Program {
  readonly title: string;
  readonly run: (context: Context) => Promise<object>;
  /** Part of the result on BullMQ 5, which shows that the program reaches its subject. */
  readonly expected: object;
}

const md5 = (text: string): string => createHash("md5").update(text).digest("hex");

function viewOf(job: Bullmq5.Job | undefined): unknown {
  if (job === undefined) return undefined;
  const { id, name, repeatJobKey, priority, opts } = job;
  const { count, limit, pattern, every, jobId } = opts.repeat ?? {};
  const repeat = { count, limit, pattern, every, jobId };
  return {
    id,
    name,
    data: job.data as unknown,
    repeatJobKey,
    priority,
    attempts: opts.attempts,
    repeat,
  };
}

async function schedulesOf(queue: Bullmq5.Queue): Promise<object> {
  const jobs = await queue.getJobs(["delayed", "waiting", "prioritized"]);
  return {
    repeatables: (await queue.getRepeatableJobs()).sort((a, b) => a.key.localeCompare(b.key)),
    jobs: jobs.sort((a, b) => String(a.id).localeCompare(String(b.id))).map(viewOf),
  };
}

function startWorker(
  { bullmq, queue, options, track }: Context,
  processor: Bullmq5.Processor | null = () => Promise.resolve(),
): Bullmq5.Worker {
  return track(new bullmq.Worker(queue.name, processor, options));
}

export const PROGRAMS: readonly Program[] = [
  {
    title: "add with repeat derives the same keys and first jobs",
    expected: { count: 8, first: { repeatJobKey: md5(`report::::${EVERY}`) } },
    async run({ queue }) {
      const all: Bullmq5.JobsOptions[] = [
        { repeat: { every: EVERY } },
        { repeat: { every: EVERY }, jobId: "own", attempts: 3, priority: 2 },
        { repeat: { every: EVERY, jobId: "inner", endDate: new Date(END_MS), limit: 5 } },
        { repeat: { pattern: YEARLY, tz: "Asia/Tokyo" } },
        { repeat: { pattern: YEARLY, key: "custom" } },
        { repeat: { pattern: "0 0 2 1 *", startDate: Date.now() + 3 * EVERY } },
        { repeat: { pattern: "0 0 3 1 *", utc: true } },
        { repeat: { cron: "0 0 4 1 *" } as Bullmq5.RepeatOptions },
      ];
      const added = [];
      for (const opts of all) added.push(viewOf(await queue.add("report", { n: 1 }, opts)));
      const count = await (await queue.repeat).getRepeatableCount();
      return { added, first: added[0], count, ...(await schedulesOf(queue)) };
    },
  },
  {
    title: "adding a repeatable job again with the same key replaces it",
    expected: { jobs: [{ data: 3 }, { data: 2 }] },
    async run({ queue }) {
      await queue.add("sync", 1, { repeat: { every: EVERY + 1, key: "b" } });
      await queue.add("sync", 2, { repeat: { every: EVERY, key: "b" } });
      await queue.add("sync", 1, { repeat: { pattern: YEARLY, key: "a" } });
      await queue.add("sync", 3, { repeat: { pattern: "0 0 1 7 *", key: "a" } });
      return schedulesOf(queue);
    },
  },
  {
    title: "adding a repeatable job again keeps an occurrence that waits for a worker",
    expected: { runs: 1 },
    async run(context) {
      const { queue } = context;
      await queue.add("sync", {}, { repeat: { pattern: YEARLY, immediately: true } });
      await waitForCounts(queue, { waiting: 1 });
      await queue.add("sync", {}, { repeat: { pattern: YEARLY } });
      startWorker(context);
      await waitForCounts(queue, { completed: 1, delayed: 1 });
      return { runs: await queue.getCompletedCount(), ...(await schedulesOf(queue)) };
    },
  },
  {
    title: "repeatable jobs are listed by time and removed",
    expected: { removed: [false, true, false, true, true, false], repeatables: [], jobs: [] },
    async run({ queue }) {
      await queue.add("a", {}, { repeat: { every: EVERY }, jobId: "own" });
      await queue.add("b", {}, { repeat: { pattern: YEARLY } });
      await queue.upsertJobScheduler("c", { pattern: "0 0 1 7 *" });
      const pages = [
        await queue.getRepeatableJobs(0, 0),
        await queue.getRepeatableJobs(1, 2, true),
      ];
      const removed = [
        await queue.removeRepeatable("a", { every: EVERY }),
        await queue.removeRepeatable("a", { every: EVERY }, "own"),
        await queue.removeRepeatable("a", { every: EVERY }, "own"),
        await queue.removeRepeatableByKey(md5(`b::::${YEARLY}`)),
        await queue.removeRepeatableByKey("c"),
        await queue.removeRepeatableByKey("missing"),
      ];
      return { pages, removed, ...(await schedulesOf(queue)) };
    },
  },
  {
    title: "a repeatable job runs until its limit",
    expected: { runs: { every: [1, 2, 3], pattern: [1, 2] } },
    async run(context) {
      const { queue } = context;
      const runs: Record<string, unknown[]> = { every: [], pattern: [] };
      startWorker(context, ({ name, opts }) =>
        Promise.resolve(runs[name]?.push(opts.repeat?.count)),
      );
      await queue.add("every", {}, { repeat: { every: 100, limit: 3 } });
      await queue.add("pattern", {}, { repeat: { pattern: "* * * * * *", limit: 2 } });
      await waitForCounts(queue, { completed: 5, delayed: 0 });
      return { runs };
    },
  },
  {
    title: "immediately runs the current slot, on every add that finds no job for it",
    expected: { runs: 2 },
    async run(context) {
      const { queue } = context;
      const worker = startWorker(context);
      const opts = { repeat: { every: EVERY, immediately: true }, removeOnComplete: true };
      let runs = 0;
      worker.on("completed", () => (runs += 1));
      for (const expected of [1, 2]) {
        await queue.add("sync", {}, opts);
        await waitFor(`run ${expected} has completed`, () => runs === expected);
      }
      return { runs, counts: await queue.getJobCounts("delayed", "wait") };
    },
  },
  {
    title: "a queue's settings and default options apply to repeatable jobs",
    expected: { jobs: [{ attempts: 4 }] },
    async run({ bullmq, queue: { name }, options, track }) {
      const repeatStrategy = (nowMs: number): number => (Math.floor(nowMs / EVERY) + 2) * EVERY;
      const settings = { repeatKeyHashAlgorithm: "sha256", repeatStrategy };
      const defaultJobOptions = { attempts: 4 };
      const queue = track(new bullmq.Queue(name, { ...options, settings, defaultJobOptions }));
      await queue.add("custom", {}, { repeat: { pattern: "FREQ=DAILY" } });
      return schedulesOf(queue);
    },
  },
  {
    title: "an invalid or empty schedule adds nothing",
    expected: { repeatables: [], jobs: [] },
    async run({ queue }) {
      const all: Bullmq5.JobsOptions[] = [
        { repeat: { every: EVERY, pattern: YEARLY } },
        { repeat: { every: EVERY, endDate: 1 } },
        { repeat: { every: EVERY, limit: 0 } },
        { repeat: { pattern: "0 0 29 2 *", endDate: Date.now() + 60_000 } },
      ];
      const outcomes = [];
      for (const opts of all) outcomes.push(await outcomeOf(queue.add("bad", {}, opts)));
      return { outcomes, ...(await schedulesOf(queue)) };
    },
  },
  {
    title: "a repeat without a rule is rejected",
    expected: { isRejected: true, repeatables: [], jobs: [] },
    async run({ queue }) {
      const isRejected = await queue.add("bad", {}, { repeat: {} }).then(
        () => false,
        () => true,
      );
      return { isRejected, ...(await schedulesOf(queue)) };
    },
  },
  {
    title: "add returns a repeatable job's Date, and stores its time",
    expected: { returned: new Date(END_MS), stored: END_MS },
    async run({ queue }) {
      const { opts } = await queue.add(
        "n",
        {},
        { repeat: { pattern: YEARLY, endDate: new Date(END_MS) } },
      );
      const [stored] = await queue.getDelayed();
      return { returned: opts.repeat?.endDate, stored: stored?.opts.repeat?.endDate };
    },
  },
  {
    title: "repeat in a queue's default options is ignored without a warning",
    expected: { waiting: 1, warnings: [] },
    async run({ bullmq, queue: { name }, options, track }) {
      const defaultJobOptions = { repeat: { every: EVERY } } as Bullmq5.DefaultJobOptions;
      const queue = track(new bullmq.Queue(name, { ...options, defaultJobOptions }));
      const warnings: string[] = [];
      const onWarning = ({ message }: Error) =>
        message.includes("repeat") && warnings.push(message);
      process.on("warning", onWarning);
      await queue.add("once", {}).finally(() => process.off("warning", onWarning));
      return { waiting: await queue.getWaitingCount(), warnings };
    },
  },
  {
    title: "keys names the queue's keys",
    expected: { wait: "bull:NAME:wait" },
    async run({ queue }) {
      await queue.waitUntilReady();
      return JSON.parse(JSON.stringify(queue.keys).replaceAll(queue.name, "NAME")) as object;
    },
  },
  {
    title: "debounce deduplicates, and has its event",
    expected: { ids: ["1", "1", "1"], debounceId: "d", event: { jobId: "1", debounceId: "d" } },
    async run({ bullmq, queue, options, track }) {
      const events = track(new bullmq.QueueEvents(queue.name, { ...options, lastEventId: "0" }));
      const debounced = once(events, "debounced");
      const opts = { debounce: { id: "d" } };
      const jobs = [await queue.add("a", {}, opts), await queue.add("b", {}, opts)];
      jobs.push(...(await queue.addBulk([{ name: "c", data: {}, opts }])));
      const stored = await queue.getJob("1");
      return {
        ids: jobs.map(({ id }) => id),
        debounceId: stored?.debounceId,
        opts: stored?.opts,
        event: (await debounced)[0] as unknown,
        owner: await queue.getDebounceJobId("d"),
        withoutId: await outcomeOf(queue.add("d", {}, { debounce: { id: "" } })),
        unset: (await queue.add("e", {}, { debounce: undefined as never })).name,
        count: await queue.count(),
      };
    },
  },
  {
    title: "the root of a flow can be deduplicated",
    expected: { counts: { "waiting-children": 1, wait: 1 }, isSame: true },
    async run({ bullmq, queue, options, track }) {
      const flows = track(new bullmq.FlowProducer(options));
      const node = { name: "job", queueName: queue.name };
      const flow = { ...node, opts: { deduplication: { id: "d" } }, children: [node] };
      const [first, second] = [await flows.add(flow), await flows.add(flow)];
      const counts = await queue.getJobCounts("waiting-children", "wait");
      return { counts, isSame: first.job.id === second.job.id };
    },
  },
  {
    title: "discard prevents retries",
    expected: { attemptsMade: 1 },
    async run(context) {
      const { queue } = context;
      await queue.add("job", {}, { attempts: 3 });
      startWorker(context, (job) => {
        job.discard();
        throw new Error("no");
      });
      await waitForCounts(queue, { failed: 1 });
      return { attemptsMade: (await queue.getJob("1"))?.attemptsMade };
    },
  },
  {
    title: "getNextJob fails the parent of a failed child",
    expected: { next: undefined, state: "failed" },
    async run(context) {
      const { bullmq, queue, options, track } = context;
      const node = { name: "job", queueName: queue.name };
      const children = [{ ...node, opts: { failParentOnFailure: true } }];
      const { job } = await track(new bullmq.FlowProducer(options)).add({ ...node, children });
      const worker = startWorker(context, null);
      await (await worker.getNextJob("a"))?.moveToFailed(new Error("no"), "a");
      const next = await worker.getNextJob("b", { block: false });
      return { next: next?.name, state: await job.getState() };
    },
  },
  {
    title: "bull-board has a tab with the count of a paused queue's jobs",
    expected: { paused: 2, waiting: 0 },
    async run({ queue }) {
      await queue.addBulk([1, 2].map((data) => ({ name: "job", data })));
      await queue.pause();
      const response = await createBoardClient(queue as unknown as TestQueue)("get /api/queues");
      const [{ statuses, counts }] = (
        response as { queues: [{ statuses: string[]; counts: Record<string, number> }] }
      ).queues;
      return Object.fromEntries(statuses.map((status) => [status, counts[status]]));
    },
  },
  {
    title: "the waiting jobs of a paused queue have the type paused",
    expected: { paused: { counts: { paused: 2, waiting: 0 } }, cleaned: [0, 2] },
    async run({ queue }) {
      await queue.addBulk(
        [{}, {}, { priority: 1 }].map((opts) => ({ name: "job", data: {}, opts })),
      );
      const observe = async (): Promise<object> => {
        const lists = [];
        for (const types of [["paused"], ["wait"], ["waiting"], []] as Bullmq5.JobType[][])
          lists.push((await queue.getJobs(types)).map(({ id }) => id));
        return {
          lists,
          counts: await queue.getJobCounts(),
          waiting: await queue.getJobCounts("waiting"),
          totals: [await queue.count(), await queue.getWaitingCount()],
        };
      };
      const running = await observe();
      await queue.pause();
      const paused = await observe();
      // A negative grace also covers the jobs of this millisecond.
      const cleaned = [
        await queue.clean(-60_000, 0, "wait"),
        await queue.clean(-60_000, 0, "paused"),
      ];
      return { running, paused, cleaned: cleaned.map(({ length }) => length) };
    },
  },
  {
    title: "client is the Redis of the connection option",
    expected: { value: null, prefix: "bull", databaseType: "redis" },
    async run({ queue }) {
      const value = await (await queue.client).get("own-key");
      const { redisVersion, databaseType } = queue;
      return { value, redisVersion, databaseType, prefix: queue.opts.prefix };
    },
  },
];
