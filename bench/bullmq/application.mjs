// The measured BullMQ program. Only its first lines depend on the backend. It reads one JSON request per
// line, and prints one response for each.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import {
  createPostgresBackend,
  FlowProducer,
  Queue,
  setDefaultBackendFactory,
  Worker,
} from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";

const {
  nodes,
  postgres,
  redis = {},
} = /** @type {{nodes?: string[], postgres?: object, redis?: object}} */ (
  JSON.parse(process.argv[2] ?? "")
);
if (nodes !== undefined) setDefaultBackendFactory(taskmeshBackend({ nodes }));
if (postgres !== undefined) setDefaultBackendFactory(createPostgresBackend);
const connection = postgres ?? redis;

/** @typedef {"plain" | "ids" | "deduplication" | "limiter" | "flows"} Variant */
/** @typedef {{name: string, variant?: Variant, jobs: number, concurrency: number, queues: number, withProgress?: boolean, jobMs?: number}} Request */

const BATCH = 500;
/** A parent and its children. */
const FLOW_JOBS = 5;
const LIMITER = { max: 1_000_000, duration: 1_000 };
const LISTED_JOBS = 10;
const LIST_CALLS = 101;
/** A slow list is called fewer times. */
const LIST_BUDGET_MS = 3_000;
const POLL_MS = 5;
const TIMEOUT_MS = 300_000;
const COMMANDS = {
  awaitAdds,
  awaitReads,
  drain,
  backlog,
  stream,
  burst,
  logging,
  list,
  idle,
  errors,
  add,
  hold,
  held,
};
/** `error` events of the queues and workers that `idle` has opened. */
let errorEvents = 0;
/** Jobs that `hold` has started. */
let startedJobs = 0;

for await (const line of createInterface(process.stdin)) {
  const request = /** @type {Request & {command: keyof typeof COMMANDS}} */ (JSON.parse(line));
  process.stdout.write(`${JSON.stringify((await COMMANDS[request.command](request)) ?? {})}\n`);
}
process.exit();

/** Adds jobs to a queue without a worker. Returns the calls per second. @param {Request} request */
async function awaitAdds(request) {
  const { jobs, addOne, close } = await openProducer(request);
  const rate = await measureRate(jobs, async () => {
    for (let n = 0; n < jobs; n += 1) await addOne(n);
  });
  await close();
  return rate;
}

/** Reads waiting jobs. Returns the calls per second. @param {Request} request */
async function awaitReads(request) {
  const { queue, addAll, close } = await openProducer({ ...request, jobs: BATCH });
  await addAll();
  const rate = await measureRate(request.jobs, async () => {
    for (let n = 0; n < request.jobs; n += 1)
      assert.ok(await queue.getJob(String(1 + (n % BATCH))));
  });
  await close();
  return rate;
}

/** @param {Request} request */
async function drain(request) {
  return (await backlog(request))["backlog, completed per s"];
}

/** Adds all jobs in batches, and then starts a worker. @param {Request} request */
async function backlog(request) {
  const { queue, jobs, addAll, close } = await openProducer(request);
  const added = await measureRate(jobs, addAll);
  const worker = await createIdleWorker(request);
  const completed = await measureRate(jobs, () => runToCompletion(queue, worker, jobs));
  await Promise.all([worker.close(), close()]);
  return { "addBulk, added per s": added, "backlog, completed per s": completed };
}

/** Adds jobs one by one, from `concurrency` callers, while a worker runs. @param {Request} request */
async function stream(request) {
  const { queue, jobs, items, addOne, close } = await openProducer(request);
  const worker = await createIdleWorker(request);
  let count = 0;
  const produce = async () => {
    while (count < items) await addOne((count += 1));
  };
  const completed = await measureRate(jobs, () =>
    Promise.all([
      runToCompletion(queue, worker, jobs),
      ...Array.from({ length: request.concurrency }, produce),
    ]),
  );
  await Promise.all([worker.close(), close()]);
  return { "add while a worker runs, completed per s": completed };
}

/** Calls each frequent method `jobs` times without awaiting, and returns its time in ms. @param {Request} request */
async function burst({ name, jobs: count }) {
  const queue = await openQueue(name);
  const worker = new Worker(name, null, { connection, lockDuration: TIMEOUT_MS });
  await queue.add("active", {});
  const active = await worker.getNextJob("token");
  assert.ok(active);
  /** @type {import("bullmq").Job[]} */
  const jobs = [];
  /** @type {Record<string, (n: number) => Promise<unknown>>} */
  const calls = {
    "log of one active job": (n) => active.log(`row ${n}`),
    "updateProgress of one active job": (n) => active.updateProgress(n),
    "updateData of one active job": (n) => active.updateData({ n }),
    add: async (n) =>
      jobs.push(await queue.add("job", {}, { jobId: `job-${n}`, delay: 3_600_000 })),
    getJob: (n) => queue.getJob(`job-${n}`),
    getState: (n) => queue.getJobState(`job-${n}`),
    getDelayedCount: () => queue.getDelayedCount(),
    log: (n) => queue.addJobLog(`job-${n}`, "row"),
    updateData: async (n) => jobs[n]?.updateData({ n }),
    changePriority: async (n) => jobs[n]?.changePriority({ priority: 1 }),
    promote: async (n) => jobs[n]?.promote(),
    remove: (n) => queue.remove(`job-${n}`),
  };
  /** @type {Record<string, number>} */
  const timesMs = {};
  for (const [method, call] of Object.entries(calls)) {
    const startMs = performance.now();
    await Promise.all(Array.from({ length: count }, (_, n) => call(n)));
    timesMs[method] = performance.now() - startMs;
  }
  await active.moveToCompleted(null, "token", false);
  await Promise.all([worker.close(), queue.close()]);
  return timesMs;
}

/** Runs one sandboxed job that logs `jobs` rows. @param {Request} request */
async function logging({ name, jobs: rows, withProgress }) {
  const queue = await openQueue(name);
  const worker = new Worker(name, new URL("logging-processor.mjs", import.meta.url), {
    connection,
  });
  await worker.waitUntilReady();
  const startMs = performance.now();
  const [{ id = "" }] = await Promise.all([
    queue.add("job", { rows, withProgress }),
    once(worker, "completed"),
  ]);
  const ms = performance.now() - startMs;
  assert.equal((await queue.getJobLogs(id)).logs.at(-1), `row ${rows}`);
  await Promise.all([worker.close(), queue.close()]);
  return { ms, megabytes: process.resourceUsage().maxRSS / 1_024 };
}

/**
 * Lists the ten waiting jobs of a queue whose older jobs are all prioritized. Then fails every job, and lists
 * the oldest failure.
 * @param {Request} request
 */
async function list({ name, jobs, concurrency }) {
  const queue = await openQueue(name);
  const jobOf = (/** @type {number} */ n) => ({
    name: "job",
    data: { n },
    opts: n < jobs - LISTED_JOBS ? { priority: 1 } : {},
  });
  await inBatches(jobs, BATCH, (numbers) => queue.addBulk(numbers.map(jobOf)));
  const waitingMs = await measureListMs(LISTED_JOBS, () => queue.getWaiting(0, LISTED_JOBS - 1));
  let failures = 0;
  const worker = new Worker(name, () => Promise.reject(new Error("failed")), {
    connection,
    concurrency,
  });
  worker.on("failed", () => (failures += 1));
  await waitUntil(
    "the jobs have failed",
    async () => failures >= jobs && (await queue.getFailedCount()) === jobs,
  );
  await worker.close();
  const failedMs = await measureListMs(1, () => queue.getFailed(-1, -1));
  await queue.close();
  return { "getWaiting(0, 9)": waitingMs, "getFailed(-1, -1)": failedMs };
}

/** Opens all queues and their workers together, as an application does at startup. @param {Request} request */
async function idle({ name, queues }) {
  const opened = Array.from({ length: queues }, (_, at) => [
    new Queue(`${name}-${at}`, { connection }).on("error", () => (errorEvents += 1)),
    new Worker(`${name}-${at}`, async () => undefined, { connection }).on(
      "error",
      () => (errorEvents += 1),
    ),
  ]);
  await Promise.all(opened.flat().map((one) => one.waitUntilReady()));
}

async function errors() {
  return { "error events": errorEvents };
}

/** @param {Request} request */
async function add(request) {
  const { addAll, close } = await openProducer(request);
  await addAll();
  await close();
}

/** Starts a worker whose jobs never finish. @param {Request} request */
async function hold({ name, jobs }) {
  const processor = () => new Promise(() => (startedJobs += 1));
  await new Worker(name, processor, { connection, concurrency: jobs }).waitUntilReady();
}

/** @param {Request} request */
async function held({ jobs }) {
  await waitUntil("the jobs have started", () => startedJobs === jobs);
}

/** @param {string} name */
async function openQueue(name) {
  const queue = new Queue(name, { connection });
  await queue.waitUntilReady();
  return queue;
}

/** Adds items, which are jobs or whole flows. The number of jobs is rounded up to whole items. @param {Request} request */
async function openProducer({ name, variant, jobs }) {
  const queue = await openQueue(name);
  const flows = variant === "flows" ? new FlowProducer({ connection }) : undefined;
  await flows?.waitUntilReady();
  const itemJobs = flows === undefined ? 1 : FLOW_JOBS;
  const items = Math.ceil(jobs / itemJobs);
  const optionsOf = (/** @type {number} */ n) => ({
    ...(variant === "ids" && { jobId: `job-${n}` }),
    ...(variant === "deduplication" && { deduplication: { id: `key-${n}` } }),
  });
  const jobOf = (/** @type {number} */ n) => ({ name: "job", data: { n }, opts: optionsOf(n) });
  const flowOf = (/** @type {number} */ n) => {
    const node = () => ({ name: "job", queueName: name, data: { n } });
    return { ...node(), children: Array.from({ length: FLOW_JOBS - 1 }, node) };
  };
  return {
    queue,
    items,
    jobs: items * itemJobs,
    addOne: (/** @type {number} */ n) =>
      flows?.add(flowOf(n)) ?? queue.add("job", { n }, optionsOf(n)),
    addAll: () =>
      inBatches(
        items,
        BATCH / itemJobs,
        (numbers) => flows?.addBulk(numbers.map(flowOf)) ?? queue.addBulk(numbers.map(jobOf)),
      ),
    close: () => Promise.all([queue.close(), flows?.close()]),
  };
}

/** @param {number} count @param {number} size @param {(numbers: number[]) => Promise<unknown>} addBatch */
async function inBatches(count, size, addBatch) {
  for (let from = 0; from < count; from += size)
    await addBatch(Array.from({ length: Math.min(size, count - from) }, (_, at) => from + at));
}

/** @param {Request} request */
async function createIdleWorker({ name, variant, concurrency, jobMs }) {
  const options = {
    connection,
    concurrency,
    autorun: false,
    ...(variant === "limiter" && { limiter: LIMITER }),
  };
  const worker = new Worker(
    name,
    async (job) => /** @type {unknown} */ (jobMs === undefined ? job.data : sleep(jobMs)),
    options,
  );
  await worker.waitUntilReady();
  return worker;
}

/**
 * Resolves once the backend itself counts the jobs as completed, and checks that each ran once.
 * @param {Queue} queue @param {Worker} worker @param {number} jobs
 */
async function runToCompletion(queue, worker, jobs) {
  /** @type {unknown[]} */
  const ids = [];
  worker.on("completed", (job) => ids.push(job.id));
  void worker.run();
  await waitUntil(
    "the jobs have completed",
    async () => ids.length >= jobs && (await queue.getCompletedCount()) === jobs,
  );
  assert.deepEqual([ids.length, new Set(ids).size], [jobs, jobs]);
}

/** @param {number} jobs @param {() => Promise<unknown>} work */
async function measureRate(jobs, work) {
  const startMs = performance.now();
  await work();
  return (1_000 * jobs) / (performance.now() - startMs);
}

/** Returns the median time of a call. @param {number} length @param {() => Promise<unknown[]>} read */
async function measureListMs(length, read) {
  const deadlineMs = performance.now() + LIST_BUDGET_MS;
  const timesMs = [];
  do {
    const startMs = performance.now();
    assert.equal((await read()).length, length);
    timesMs.push(performance.now() - startMs);
  } while (timesMs.length < LIST_CALLS && performance.now() < deadlineMs);
  return timesMs.toSorted((a, b) => a - b)[Math.floor(timesMs.length / 2)];
}

/** @param {string} description @param {() => boolean | Promise<boolean>} condition */
async function waitUntil(description, condition) {
  const deadlineMs = performance.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert.ok(performance.now() < deadlineMs, `timed out before ${description}`);
    await sleep(POLL_MS);
  }
}
