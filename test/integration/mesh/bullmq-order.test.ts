// Applies each call that places a job to every combination of `lifo` and `priority`. BullMQ on Redis is the oracle.
import { type JobsOptions, setDefaultBackendFactory } from "bullmq";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { taskmeshBackend } from "../../../src/sdk/bullmq/index.js";
import {
  Application,
  HOUR_MS,
  namesOf,
  runAndRecordOrder,
  type TestJob,
  type TestQueue,
} from "../../e2e/sdk/bullmq/application.js";
import { RedisServer } from "../../support/redis-server.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

const TOKEN = "token";
/** BullMQ orders some jobs by their IDs, so the last three are in neither ascending nor descending order. */
const VARIANTS = Object.entries<JobsOptions>({
  plain: {},
  lifo: { lifo: true },
  b: { priority: 2 },
  a10: { priority: 2, lifo: true },
  a2: { priority: 2, lifo: true },
});

type Options = (position: number, name: string) => JobsOptions;

/** The due times are in the reverse order of the additions. */
const delayOf = (position: number): number => (10 - position) * HOUR_MS;
const delayed: Options = (position) => ({ delay: delayOf(position) });
const named: Options = (_, jobId) => ({ jobId });
const deduplicated: Options = (_, id) => ({ deduplication: { id, keepLastIfActive: true } });

const jobsWith = (options?: Options) =>
  VARIANTS.map(([name, opts], at) => ({
    name,
    data: {},
    opts: { ...opts, ...options?.(at, name) },
  }));

async function inTurn<T>(items: T[], call: (item: T, position: number) => Promise<unknown>) {
  for (const [position, item] of items.entries()) await call(item, position);
}

/** Returns the jobs in the state that a call needs. */
type Prepare = (queue: TestQueue, app: Application) => Promise<TestJob[]>;
type Place = (jobs: TestJob[], queue: TestQueue, app: Application) => Promise<unknown>;

async function fetchAll(app: Application): Promise<TestJob[]> {
  const worker = app.worker(null, { lockDuration: HOUR_MS });
  const jobs: TestJob[] = [];
  await inTurn(VARIANTS, async () => jobs.push(await worker.getNextJob(TOKEN, { block: false })));
  return jobs;
}

const none: Prepare = () => Promise.resolve([]);
const added =
  (options?: Options): Prepare =>
  (queue) =>
    queue.addBulk(jobsWith(options));
const active =
  (options?: Options): Prepare =>
  (queue, app) =>
    queue.addBulk(jobsWith(options)).then(() => fetchAll(app));
const finished =
  (finish: (job: TestJob) => Promise<unknown>): Prepare =>
  async (queue, app) => {
    const jobs = await active()(queue, app);
    // Redis orders the jobs that finish within one millisecond by their IDs.
    await inTurn(
      jobs.toSorted((a, b) => Number(a.id) - Number(b.id)),
      finish,
    );
    return jobs;
  };
const children =
  (ofParent?: Options, opts: JobsOptions = {}): Prepare =>
  async (_, app) => {
    const queueName = app.name;
    const child = { name: "child", queueName, opts };
    const flows = jobsWith(ofParent).map((job) => ({ ...job, queueName, children: [child] }));
    await app.flows().addBulk(flows);
    return fetchAll(app);
  };
const followed: Prepare = async (queue, app) => {
  const owners = await active(deduplicated)(queue, app);
  await queue.addBulk(jobsWith(deduplicated));
  return owners;
};

const complete = (job: TestJob) => job.moveToCompleted(1, TOKEN, false);
const fail = (job: TestJob) => job.moveToFailed(new Error("failed"), TOKEN, false);
const each =
  (call: (job: TestJob, position: number) => Promise<unknown>): Place =>
  (jobs) =>
    inTurn(jobs, call);
const add =
  (options?: Options): Place =>
  (_, queue) =>
    inTurn(jobsWith(options), ({ name, opts }) => queue.add(name, {}, opts));
const addChildren: Place = (_, { name: queueName }, app) =>
  app.flows().add({
    name: "parent",
    queueName: `${queueName}-parents`,
    children: jobsWith().map((job) => ({ ...job, queueName })),
  });
const swapPriority = (lifo: boolean) => (job: TestJob) =>
  job.changePriority({ priority: job.opts.priority ? 0 : 2, lifo });

const CASES: [string, Prepare, Place][] = [
  ["add", none, add()],
  ["add with a job ID", none, add(named)],
  ["add with a delay", none, add(delayed)],
  ["addBulk", none, (_, queue) => queue.addBulk(jobsWith())],
  ["a flow", none, addChildren],
  ["a completed child", children(), each(complete)],
  ["a failed child", children(undefined, { continueParentOnFailure: true }), each(fail)],
  ["the child of a delayed parent", children(delayed), each(complete)],
  ["keepLastIfActive", followed, each(complete)],
  ["promote", added(delayed), each((job) => job.promote())],
  ["promoteJobs", added(delayed), (_, queue) => queue.promoteJobs()],
  ["changeDelay", added(delayed), each((job, at) => job.changeDelay((1 + at) * HOUR_MS))],
  ["changePriority", added(), each(swapPriority(false))],
  ["changePriority with lifo", added(), each(swapPriority(true))],
  [
    "changePriority to the front of one priority",
    added(named),
    each((job) => job.changePriority({ priority: 2, lifo: true })),
  ],
  [
    "changePriority before promote",
    added(delayed),
    each((job) => swapPriority(true)(job).then(() => job.promote())),
  ],
  ["a failed attempt", active(() => ({ attempts: 2 })), each(fail)],
  ["a backoff", active((at) => ({ attempts: 2, backoff: delayOf(at) })), each(fail)],
  ["moveToWait", active(named), each((job) => job.moveToWait(TOKEN))],
  ["retry", finished(fail), each((job) => job.retry())],
  ["retryJobs", finished(complete), (_, queue) => queue.retryJobs({ state: "completed" })],
];
/** Running jobs costs more than listing them. These cases have every kind of position in a queue. */
const CASES_TO_RUN = ["add", "changePriority to the front of one priority"];

let mesh: TestMesh;
let redis: RedisServer;

beforeAll(async () => {
  [mesh, redis] = await Promise.all([startMesh({ nodes: 1 }), RedisServer.start()]);
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
});
afterAll(async () => {
  setDefaultBackendFactory(undefined);
  await Promise.all([mesh.close(), redis.stop()]);
});

async function observe([title, prepare, place]: (typeof CASES)[number], port: number) {
  const app = new Application(title.replaceAll(" ", "-"), { host: "127.0.0.1", port });
  onTestFinished(() => app.close());
  const queue = app.queue();
  const addOthers = (name: string, ...priorities: number[]) =>
    queue.addBulk(
      priorities.map((priority) => ({ name: `${name} ${priority}`, data: {}, opts: { priority } })),
    );
  const jobs = await prepare(queue, app);
  await addOthers("earlier", 3, 2, 0);
  await place(jobs, queue, app);
  await addOthers("later", 2, 1, 0);

  const waiting = namesOf(await queue.getWaiting());
  const prioritized = namesOf(await queue.getPrioritized());
  const delays = (await queue.getDelayed()).map(({ name, delay }) => [name, delay]);
  const count = waiting.length + prioritized.length;
  expect(count + delays.length).toBe(VARIANTS.length + 6);
  const started = CASES_TO_RUN.includes(title) ? await runAndRecordOrder(app, count) : [];
  return { waiting, prioritized, delays, started };
}

test.for(CASES)("%s places jobs as on Redis", async (one) => {
  setDefaultBackendFactory(undefined);
  const expected = await observe(one, redis.port);

  setDefaultBackendFactory(taskmeshBackend({ nodes: mesh.addressOf("n1"), timeoutMs: 60_000 }));

  expect(await observe(one, 0)).toEqual(expected);
});
