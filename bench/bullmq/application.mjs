// The measured BullMQ program. Only its first lines depend on the backend. It reads one JSON request per
// line, and prints one response for each.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { createPostgresBackend, Queue, setDefaultBackendFactory, Worker } from "bullmq";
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

/** @typedef {{name: string, jobs: number, concurrency: number}} Request */

const BATCH = 500;
const POLL_MS = 5;
const TIMEOUT_MS = 120_000;
const COMMANDS = { backlog, stream, add, hold, held };
/** Jobs that `hold` has started. */
let startedJobs = 0;

for await (const line of createInterface(process.stdin)) {
  const request = /** @type {Request & {command: keyof typeof COMMANDS}} */ (JSON.parse(line));
  process.stdout.write(`${JSON.stringify((await COMMANDS[request.command](request)) ?? {})}\n`);
}
process.exit();

/** Adds all jobs in batches, and then starts a worker. @param {Request} request */
async function backlog({ name, jobs, concurrency }) {
  const queue = await openQueue(name);
  const added = await measureRate(jobs, () => addBulk(queue, jobs));
  const worker = await createIdleWorker(name, concurrency);
  const completed = await measureRate(jobs, () => runToCompletion(queue, worker, jobs));
  await Promise.all([worker.close(), queue.close()]);
  return { "added per s": added, "completed per s": completed };
}

/** Adds jobs one by one, from `concurrency` callers, while a worker runs. @param {Request} request */
async function stream({ name, jobs, concurrency }) {
  const queue = await openQueue(name);
  const worker = await createIdleWorker(name, concurrency);
  let count = 0;
  const produce = async () => {
    while (count < jobs) await queue.add("job", { n: (count += 1) });
  };
  const completed = await measureRate(jobs, () =>
    Promise.all([
      runToCompletion(queue, worker, jobs),
      ...Array.from({ length: concurrency }, produce),
    ]),
  );
  await Promise.all([worker.close(), queue.close()]);
  return { "completed per s": completed };
}

/** @param {Request} request */
async function add({ name, jobs }) {
  const queue = await openQueue(name);
  await addBulk(queue, jobs);
  await queue.close();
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

/** @param {Queue} queue @param {number} jobs */
async function addBulk(queue, jobs) {
  for (let from = 0; from < jobs; from += BATCH) {
    const length = Math.min(BATCH, jobs - from);
    await queue.addBulk(
      Array.from({ length }, (_, at) => ({ name: "job", data: { n: from + at } })),
    );
  }
}

/** @param {string} name @param {number} concurrency */
async function createIdleWorker(name, concurrency) {
  const options = { connection, concurrency, autorun: false };
  const worker = new Worker(name, async (job) => /** @type {unknown} */ (job.data), options);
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

/** @param {string} description @param {() => boolean | Promise<boolean>} condition */
async function waitUntil(description, condition) {
  const deadlineMs = performance.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert.ok(performance.now() < deadlineMs, `timed out before ${description}`);
    await sleep(POLL_MS);
  }
}
