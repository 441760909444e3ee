// BullMQ's jobs, flows, deduplication IDs and schedulers. Format 4 stored them as unlisted tasks.
import { createRequire } from "node:module";
import path from "node:path";
import type * as bullmq from "bullmq";
import type { FlowJob, JobType, Queue } from "bullmq";
import { expect } from "vitest";
import type * as backend from "../../../src/sdk/bullmq/index.js";
import { Application } from "./bullmq-application.js";
import { type MixedMesh, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";

const HOUR_MS = 3_600_000;
const STATES: JobType[] = [
  "waiting",
  "prioritized",
  "delayed",
  "waiting-children",
  "completed",
  "failed",
];

type JobView = Awaited<ReturnType<typeof describeJob>>;
type QueueView = Awaited<ReturnType<typeof describeQueue>>;

export interface StoredJobs {
  readonly names: Readonly<Record<"jobs" | "parents" | "children" | "paused", string>>;
  /** The release's responses, by queue name. */
  readonly queues: Readonly<Record<string, { view: QueueView; jobs: Record<string, JobView> }>>;
}

/** Flows whose roots are in `parents`, by the ID of the root, with the outcome of each. */
export function flowsOf(parents: string, children: string, suffix = "") {
  const node = (queueName: string, name: string, rest?: Partial<FlowJob>): FlowJob => ({
    ...{ queueName, name, data: {} },
    ...rest,
  });
  const child = node.bind(undefined, children);
  const flows: [string, Partial<FlowJob>, string][] = [
    ["half", { children: [child("a"), child("b")] }, "half(a,b)"],
    [
      "nested",
      { children: [child("inner", { children: [node(parents, "leaf"), child("c")] }), child("d")] },
      "nested(d,inner(c,leaf))",
    ],
    [
      "strict",
      { children: [child("fails", { opts: { failParentOnFailure: true } })] },
      "child failed",
    ],
    [
      "lenient",
      { children: [child("fails", { opts: { ignoreDependencyOnFailure: true } }), child("e")] },
      "lenient(e,on purpose)",
    ],
    ["tidy", { children: [child("f", { opts: { removeOnComplete: true } })] }, "tidy(f)"],
    ["spawns", { data: { childQueue: children } }, "spawns(x,y)"],
  ];
  return flows.map(([name, rest, outcome]) => {
    const id = name + suffix;
    return { id, outcome, flow: node(parents, name, { ...rest, opts: { jobId: id } }) };
  });
}

export async function expectOutcomes(
  queue: Queue,
  flows: ReturnType<typeof flowsOf>,
): Promise<void> {
  const outcomeOf = async ({ id }: { id: string }): Promise<unknown> => {
    const job = await queue.getJob(id);
    if (job?.finishedOn === undefined) return [id, await job?.getState()];
    return [id, job.returnvalue ?? job.failedReason.replace(/^child \S+ failed$/, "child failed")];
  };
  await expect
    .poll(() => Promise.all(flows.map(outcomeOf)), { interval: 500, timeout: WAIT_TIMEOUT_MS })
    .toEqual(flows.map(({ id, outcome }) => [id, outcome]));
}

async function describeJob(queue: Queue, id: string) {
  const job = await queue.getJob(id);
  const [state, logs, dependencies] = await Promise.all([
    job?.getState(),
    queue.getJobLogs(id),
    job?.getDependencies(),
  ]);
  dependencies?.unprocessed?.sort();
  // Unlike BullMQ, format 4 reported no start time for a job that has waited for children.
  const processedOn = job?.name === "spawns" ? undefined : job?.processedOn;
  return { ...job?.asJSON(), processedOn, state, logs, dependencies, priority: job?.priority };
}

async function describeQueue(queue: Queue) {
  const list = async (state: JobType) =>
    [state, (await queue.getJobs(state, 0, -1, true)).map(({ id = "" }) => id)] as const;
  const lists = Object.fromEntries(await Promise.all(STATES.map(list)));
  // Parents are listed in the order in which they were converted.
  lists["waiting-children"]?.sort();
  return {
    counts: await queue.getJobCounts(),
    isPaused: await queue.isPaused(),
    lists,
    schedulers: await queue.getJobSchedulers(),
    metrics: [await queue.getMetrics("completed"), await queue.getMetrics("failed")],
  };
}

const addDuplicate = async (queue: Queue, id: string) =>
  (await queue.add("duplicate", {}, { deduplication: { id } })).id;

async function storeJobs(released: Application, name: string): Promise<void> {
  const queue = released.queue(name);
  await queue.add("completed", { text: "Zoë 🧾" }, { deduplication: { id: "finished" } });
  await queue.add("removed", {}, { removeOnComplete: true, deduplication: throttle("orphan") });
  await queue.add("fails", {}, { jobId: "has-failed" });
  await queue.add("fails", {}, { jobId: "retried", attempts: 2, backoff: HOUR_MS });
  await released.runNext(name, 4, async (job) => {
    await job.updateProgress({ row: 7 });
    await job.updateData({ ...(job.data as object), isUpdated: true });
    await job.log("a line");
    return released.runFlowJob(job);
  });
  await queue.add("low", {}, { priority: 7 });
  await queue.add("first", 2 ** 60);
  await queue.add("high", {}, { priority: 2 });
  await queue.add("second", {}, { jobId: "custom" });
  await queue.add("third", {}, { deduplication: { id: "unique" } });
  await queue.add("fourth", {}, { deduplication: throttle("throttled") });
  const edited = await queue.add("edited", 1, { priority: 9 });
  await edited.updateData(2);
  await edited.updateProgress(50);
  await edited.changePriority({ priority: 2 });
  await queue.add("later", {}, { delay: 3 * HOUR_MS });
  await queue.add("sooner", {}, { delay: 2 * HOUR_MS });
  // Half a day from now, so that it never fires during a test.
  const daily = { pattern: `0 ${(new Date().getUTCHours() + 12) % 24} * * *`, tz: "UTC" };
  await queue.upsertJobScheduler("daily", daily, { data: { a: 1 } });
  const startDate = Date.now() + 4 * HOUR_MS;
  await queue.upsertJobScheduler("hourly", { every: HOUR_MS, startDate });
}

const throttle = (id: string) => ({ id, ttl: HOUR_MS });

/** Leaves "half" with one finished child, "spawns" waiting, and a second set of flows with failed children. */
async function storeFlows(released: Application, parents: string, children: string): Promise<void> {
  const producer = released.flows();
  const started = flowsOf(parents, children, "-started");
  const add = async (...ids: string[]) => {
    for (const { id, flow } of started) if (ids.includes(id)) await producer.add(flow);
  };
  await add("spawns-started");
  await released.runNext(parents, 1);
  await released.runNext(children, 1);
  await add("strict-started", "lenient-started");
  await released.runNext(children, 3);
  await add("half-started");
  await released.runNext(children, 2);
  await add("nested-started", "tidy-started");
  for (const { flow } of flowsOf(parents, children)) await producer.add(flow);
}

export async function writeJobs(
  mesh: MixedMesh,
  build: string,
  prefix: string,
): Promise<StoredJobs> {
  const load = createRequire(path.join(build, "package.json"));
  const released = new Application(
    mesh,
    load("bullmq") as typeof bullmq,
    load("taskmesh/bullmq") as typeof backend,
  );
  const names = {
    jobs: `${prefix}-jobs`,
    parents: `${prefix}-parents`,
    children: `${prefix}-children`,
    paused: `${prefix}-paused`,
  };
  await storeJobs(released, names.jobs);
  await storeFlows(released, names.parents, names.children);
  const paused = released.queue(names.paused);
  await paused.add("before", {});
  await paused.pause();
  await paused.add("after", {});

  const queues: Record<string, StoredJobs["queues"][string]> = {};
  for (const name of Object.values(names)) {
    const queue = released.queue(name);
    const view = await describeQueue(queue);
    const jobs: Record<string, JobView> = {};
    for (const id of Object.values(view.lists).flat()) jobs[id] = await describeJob(queue, id);
    queues[name] = { view, jobs };
  }
  await released.close();
  return { names, queues };
}

const asStored = (value: unknown): unknown => JSON.parse(JSON.stringify(value));

/** Jobs, lists, counts, schedulers and metrics read back as they did on the release. Only Redis holds logs. */
export async function expectSameJobs(
  current: Application,
  { queues }: StoredJobs,
  hasLogs = true,
): Promise<void> {
  for (const [name, { view, jobs }] of Object.entries(queues)) {
    const queue = current.queue(name);
    expect(asStored(await describeQueue(queue)), name).toEqual(view);
    const expectSame = async ([id, job]: [string, JobView]) =>
      expect(asStored(await describeJob(queue, id)), `${name} ${id}`).toEqual(
        hasLogs ? job : { ...job, logs: expect.anything() as unknown },
      );
    await Promise.all(Object.entries(jobs).map(expectSame));
  }
}

export async function expectJobsToContinue(
  current: Application,
  stored: StoredJobs,
): Promise<void> {
  const { parents, children } = stored.names;
  for (const name of [children, parents]) current.flowWorker(name, { concurrency: 5 });
  await Promise.all([
    expectJobsToRun(current, stored),
    expectQueueToResume(current, stored.names.paused),
    expectOutcomes(current.queue(parents), [
      ...flowsOf(parents, children, "-started"),
      ...flowsOf(parents, children),
    ]),
  ]);
  expect(current.errors).toEqual([]);
}

async function expectQueueToResume(current: Application, name: string): Promise<void> {
  const queue = current.queue(name);
  const ran: string[] = [];
  await current.worker(name, (job) => Promise.resolve(ran.push(job.name))).waitUntilReady();
  expect([await queue.isPaused(), ran]).toEqual([true, []]);
  await queue.resume();
  await expect.poll(() => ran).toEqual(["before", "after"]);
}

/** Duplicates are detected, jobs run in order, and schedulers produce their next job. */
async function expectJobsToRun(current: Application, stored: StoredJobs): Promise<void> {
  const name = stored.names.jobs;
  const jobs = Object.values(stored.queues[name]?.jobs ?? {});
  const idOf = (jobName: string) => jobs.find((job) => job.name === jobName)?.id;
  const queue = current.queue(name);
  expect(await queue.getDeduplicationJobId("finished")).toBeNull();
  const ids = ["orphan", "unique", "throttled"].map((id) => addDuplicate(queue, id));
  expect(await Promise.all(ids)).toEqual(["2", idOf("third"), idOf("fourth")]);
  const failingIds = jobs.filter((job) => job.name === "fails").map(({ id }) => id);
  expect(failingIds).toHaveLength(2);
  for (const jobId of ["custom", ...failingIds]) await queue.add("again", {}, { jobId });
  const added = await queue.add("new", {}, { deduplication: { id: "finished" } });
  expect(Number(added.id)).toBeGreaterThan(10);

  const ran: string[] = [];
  current.worker(name, (job) => Promise.resolve(ran.push(`${job.name} ${job.attemptsMade}`)), {
    metrics: { maxDataPoints: 10 },
  });
  const names = ["first", "second", "third", "fourth", "new", "high", "edited", "low"];
  await expect.poll(() => ran).toEqual(names.map((one) => `${one} 0`));
  await expect.poll(async () => (await queue.getMetrics("completed")).meta.count).toBe(10);
  expect([
    await queue.getDeduplicationJobId("unique"),
    await addDuplicate(queue, "throttled"),
  ]).toEqual([null, idOf("fourth")]);

  await queue.promoteJobs();
  await expect
    .poll(() => ran.slice(names.length).sort())
    .toEqual(["daily 0", "fails 1", "hourly 0", "later 0", "sooner 0"]);
  for (const { key, next = 0 } of stored.queues[name]?.view.schedulers ?? []) {
    const scheduler = await queue.getJobScheduler(key);
    expect(scheduler?.next).toBe(next + (key === "daily" ? 24 : 1) * HOUR_MS);
    expect(await queue.getJobState(`repeat:${key}:${scheduler?.next}`)).toBe("delayed");
  }
}
