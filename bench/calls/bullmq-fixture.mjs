// The queues, jobs and workers that BullMQ's cases use.
import { once } from "node:events";
import { FlowProducer, Queue, QueueEvents, QueueEventsProducer, Worker } from "bullmq";
import { defer, newName, times } from "./serve.mjs";

/**
 * @typedef {Awaited<ReturnType<typeof fixtureOf>>} Fixture
 * @typedef {import("bullmq").JobsOptions} JobsOptions
 * @typedef {import("bullmq").Processor} Processor
 */

export const HOUR_MS = 3_600_000;
export const TOKEN = "token";
export const DATA = { to: "ada@example.com" };
const BATCH = 1_000;
const CONCURRENCY = 200;
const FLOW_CHILDREN = 4;

/** The backend for a mesh ignores the connection. */
export const OPTIONS = { connection: { url: process.env["BENCH_REDIS_URL"] ?? "" } };

/** @type {Processor} */
export const succeed = () => Promise.resolve(1);
/** @type {Processor} */
export const fail = () => Promise.reject(new Error("failed"));

/** Creates a queue of `jobs` jobs. A tenth each is completed, failed, delayed and prioritized. @param {number} jobs */
export async function fixtureOf(jobs) {
  const queue = new Queue(newName(), OPTIONS);
  const tenth = jobs / 10;
  await addFinished(queue, tenth, succeed);
  await addFinished(queue, tenth, fail);
  await addJobs(queue, tenth, { delay: HOUR_MS });
  await addJobs(queue, tenth, { priority: 5 });
  await addJobs(queue, 6 * tenth);
  const job = await queue.add("job", DATA, { jobId: "known", deduplication: { id: "known" } });
  for (const line of times(10, String)) await job.log(line);
  await queue.upsertJobScheduler("known", { pattern: "0 0 1 1 *" });
  const flows = new FlowProducer(OPTIONS);
  const { job: parent } = await flows.add(flowIn(queue));
  const workerOptions = { ...OPTIONS, lockDuration: HOUR_MS };
  return {
    jobs,
    queue,
    job,
    flows,
    parent,
    /** Takes jobs only through `getNextJob`. */
    manual: new Worker(queue.name, null, workerOptions),
    /** Receives the submissions that every case is compared with. */
    other: new Queue(newName(), OPTIONS),
  };
}

/** @param {Queue} queue @param {number} count @param {JobsOptions} opts */
export async function addJobs(queue, count, opts = {}) {
  for (let left = count; left > 0; left -= BATCH)
    await queue.addBulk(times(Math.min(left, BATCH), () => ({ name: "job", data: DATA, opts })));
}

/** @param {Queue} queue @param {number} count @param {Processor} processor */
async function addFinished(queue, count, processor) {
  await addJobs(queue, count);
  const worker = new Worker(queue.name, processor, { ...OPTIONS, concurrency: CONCURRENCY });
  await attempts(worker, count);
  await worker.close();
}

/** Resolves once the worker has finished `count` more attempts. @param {Worker} worker @param {number} count */
export function attempts(worker, count) {
  let left = count;
  return new Promise((resolve) => {
    const onFinished = () => {
      left -= 1;
      if (left === 0) resolve(undefined);
    };
    worker.on("completed", onFinished).on("failed", onFinished);
  });
}

/** @param {Queue} queue */
export function flowIn({ name: queueName }) {
  const job = { name: "job", queueName, data: DATA };
  return { ...job, children: times(FLOW_CHILDREN, () => job) };
}

/** @param {JobsOptions} [options] */
export const jobWith = (options) => (/** @type {Fixture} */ f) => f.queue.add("job", DATA, options);
export const waitingJob = jobWith();
export const delayedJob = jobWith({ delay: HOUR_MS });
export const deduplicatedJob = (/** @type {Fixture} */ f) =>
  jobWith({ deduplication: { id: newName() } })(f);
export const newFlow = (/** @type {Fixture} */ f) => f.flows.add(flowIn(f.queue));

/** @param {Fixture} f */
export async function activeJob(f) {
  await jobWith({ lifo: true })(f);
  return f.manual.getNextJob(TOKEN);
}

/** @param {Fixture} f */
export async function activeParent(f) {
  const job = await activeJob(f);
  await jobWith({ delay: HOUR_MS, parent: { id: job.id ?? "", queue: job.queueQualifiedName } })(f);
  return job;
}

/** @param {Fixture} f */
export async function failedJob(f) {
  const job = await activeJob(f);
  await job.moveToFailed(new Error("failed"), TOKEN, false);
  return job;
}

/** @param {Fixture} f */
export async function loggedJob(f) {
  const job = await waitingJob(f);
  await job.log("line");
  return job;
}

/** @param {Fixture} f */
export async function newScheduler(f) {
  const id = newName();
  await f.queue.upsertJobScheduler(id, { pattern: "0 0 1 1 *" });
  return id;
}

/**
 * Closes `resource` after the measurement.
 * @template {{ close(): Promise<void>, waitUntilReady(): Promise<unknown> }} T
 * @param {T} resource
 */
export async function opened(resource) {
  defer(() => resource.close());
  await resource.waitUntilReady();
  return resource;
}

export async function emptyQueue() {
  const queue = await opened(new Queue(newName(), OPTIONS));
  defer(() => queue.obliterate({ force: true }));
  return queue;
}

/**
 * A new queue with as many jobs as the fixture's, all in one state.
 * @param {"waiting" | "delayed" | "completed" | "failed"} state
 */
export const queueOf = (state) => async (/** @type {Fixture} */ f) => {
  const queue = await emptyQueue();
  if (state === "completed") await addFinished(queue, f.jobs, succeed);
  else if (state === "failed") await addFinished(queue, f.jobs, fail);
  else await addJobs(queue, f.jobs, state === "delayed" ? { delay: HOUR_MS } : {});
  return queue;
};

/**
 * A worker with one slot that has not started, and a queue of `count` jobs.
 * @param {number} count @param {Processor} processor @param {JobsOptions} [options]
 */
export const workerWith = (count, processor, options) => async () => {
  const queue = await emptyQueue();
  await addJobs(queue, count, options);
  return opened(new Worker(queue.name, processor, { ...OPTIONS, autorun: false }));
};

/** A queue whose worker has run a job and waits for the next. */
export async function servedQueue() {
  const queue = await emptyQueue();
  const worker = await opened(new Worker(queue.name, succeed, OPTIONS));
  await Promise.all([attempts(worker, 1), queue.add("job", DATA)]);
  return { queue, worker };
}

/** Like `servedQueue`, with a listener that has received the events of that job. */
export async function watchedQueue() {
  const { queue } = await servedQueue();
  const events = new QueueEvents(queue.name, { ...OPTIONS, lastEventId: "0-0" });
  await Promise.all([opened(events), once(events, "completed")]);
  return { queue, events, producer: await opened(new QueueEventsProducer(queue.name, OPTIONS)) };
}
