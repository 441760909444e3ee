// Gives each option the values that plain JavaScript may pass. If Redis accepts one, a mesh must behave the same.
import type { JobsOptions } from "bullmq";
import { afterAll, beforeAll, expect, test } from "vitest";
import { Application, HOUR_MS, type TestJob } from "../application.js";
import { Backend } from "./backends.js";

const FLAGS = [1, 0, "true", "", null];
const COUNTS = ["2", 2.5, "", false, null, NaN, Infinity];
const DURATIONS = [String(HOUR_MS), HOUR_MS + 0.5, -1, false, null, NaN];
const IDS = [7, "", null];

const each = (name: string, values: readonly unknown[], rest = {}): object[] =>
  values.map((value) => ({ ...rest, [name]: value }));
const KEEP = [
  ...FLAGS,
  "2",
  ...each("count", ["1", null]),
  ...each("age", [...DURATIONS.slice(0, 2), null, 1e10]),
];

const JOB_VALUES = {
  attempts: COUNTS,
  backoff: [String(HOUR_MS), false, ...each("delay", DURATIONS.slice(0, 2), { type: "fixed" })],
  deduplication: [
    false,
    ...each("id", IDS),
    ...each("ttl", DURATIONS, { id: "d" }),
    ...["extend", "replace", "reschedule", "keepLastIfActive", "unknown"].flatMap((flag) =>
      each(flag, [1, null], { id: "d" }),
    ),
  ],
  // Redis ignores a numeric string, whereas a mesh delays the job, as released programs expect.
  delay: [...DURATIONS.slice(1), true, "soon"],
  jobId: [...IDS, 0],
  keepLogs: COUNTS.slice(2, 6),
  lifo: FLAGS,
  priority: COUNTS,
  removeOnComplete: KEEP,
  removeOnFail: ["true", "", { age: "3600", limit: "5" }],
  sizeLimit: ["100", null],
  stackTraceLimit: ["1", false],
  timestamp: ["1700000000000", 1_700_000_000_000.5, null],
  timeout: [5_000, { nested: ["a"] }],
  group: ["reports"],
} satisfies Partial<Record<keyof JobsOptions | "timeout" | "group", unknown[]>>;

const WORKER_VALUES = {
  name: IDS,
  lockDuration: ["30000"],
  limiter: [
    null,
    false,
    {},
    { max: "2", duration: String(HOUR_MS) },
    { max: Infinity, duration: HOUR_MS },
  ],
  metrics: [null, { maxDataPoints: "5" }],
  removeOnComplete: [false, { age: "3600" }],
};

const REPEAT_VALUES = {
  every: [String(HOUR_MS)],
  offset: ["1000", "", null],
  limit: ["2"],
  tz: [null],
};

/** Each is given to a parent and its children, as a field of the node and as an option. */
const FLOW_VALUES = {
  name: [7],
  data: [undefined, null],
  prefix: ["", null],
  delay: [HOUR_MS, null],
  jobId: ["", 0, null],
  parent: [null, false],
  failParentOnFailure: [1, 0],
  continueParentOnFailure: ["true"],
  ignoreDependencyOnFailure: [1, ""],
  removeDependencyOnFailure: ["true", null],
};

const PARENT_VALUES = {
  parentId: [1],
  childId: [2, 9],
  child: [null, false],
  unprocessed: [null, false, true, { cursor: "0", count: "20" }],
  maxChildren: ["5", null],
};

let backends: Backend[];
let queues = 0;

beforeAll(async () => {
  backends = await Promise.all([Backend.onRedis(), Backend.onMesh(1)]);
}, 300_000);

afterAll(() => Promise.all(backends.map((backend) => backend.close())));

const hoursUntil = (atMs = 0) => Math.round((atMs - Date.now()) / HOUR_MS) + 0;

async function runJobs(app: Application, jobOptions: object, workerOptions = {}): Promise<unknown> {
  const [queue, worker] = [app.queue(), app.worker(null, workerOptions)];
  const seen: unknown[] = [];
  const attempts = "backoff" in jobOptions ? 2 : 1;
  for (const options of [{}, jobOptions, jobOptions])
    seen.push((await queue.add("a", {}, { attempts, ...options })).id);
  for (const fails of [false, true, false]) {
    const job = (await worker.getNextJob("token", { block: false })) as TestJob | undefined;
    if (job === undefined) break;
    const { id, opts, deduplicationId, timestamp } = job;
    seen.push([
      id,
      deduplicationId,
      hoursUntil(timestamp),
      Reflect.get(opts, "timeout"),
      await job.log("line"),
    ]);
    await (fails
      ? job.moveToFailed(new Error("no"), "token", false)
      : job.moveToCompleted(1, "token", false));
  }
  return [seen, await queue.getJobCounts()];
}

async function runScheduler(app: Application, repeat: object): Promise<unknown> {
  const [queue, worker] = [app.queue(), app.worker(null)];
  await queue.upsertJobScheduler("s", { every: HOUR_MS, startDate: 1, ...repeat });
  await worker.getNextJob("token", { block: false });
  const { next, every, limit } = (await queue.getJobScheduler("s")) ?? {};
  return [hoursUntil(next), every, limit, await queue.getJobCounts()];
}

async function runFlow(app: Application, loose: object): Promise<unknown> {
  const [queue, worker] = [app.queue(), app.worker(null)];
  const node = { name: "a", queueName: app.name, data: {}, opts: loose, ...loose };
  const { job: parent } = await app.flows().add({ ...node, children: [node, node] });
  const seen: unknown[] = [];
  for (const fails of [false, Object.keys(loose).some((name) => name.endsWith("OnFailure"))]) {
    const job = await worker.getNextJob("token", { block: false });
    seen.push([job.name, job.data, job.parent?.id === parent.id]);
    await (fails
      ? job.moveToFailed(new Error("no"), "token", false)
      : job.moveToCompleted(1, "token", false));
  }
  return [seen, await parent.getDependenciesCount(), await queue.getJobCounts()];
}

/** Job 1 adds job 2 as its child, and waits for it. */
async function runParent(app: Application, loose: object): Promise<unknown> {
  const [queue, worker, flows] = [app.queue(), app.worker(null), app.flows()];
  const { parentId, childId } = { parentId: "1", childId: "2", ...loose };
  const keyOf = (id: string) => ({ id, queue: queue.qualifiedName });
  await queue.add("parent", {});
  const parent = await worker.getNextJob("token", { block: false });
  await queue.add("child", {}, { parent: keyOf(parentId) });
  const seen: unknown[] = [
    await parent.moveToWaitingChildren("token", { child: keyOf(childId), ...loose }),
    JSON.parse(JSON.stringify(await parent.getDependencies(loose)).replaceAll(app.name, "")),
    (await flows.getFlow({ id: parentId, prefix: "bull", queueName: app.name, ...loose })).children
      ?.length,
  ];
  const child = await worker.getNextJob("token", { block: false });
  await child.moveToCompleted(1, "token", false);
  return [seen, child.parent?.id, await queue.getJobCounts()];
}

const casesOf = (kind: string, table: Record<string, unknown[]>, run: typeof runScheduler) =>
  Object.entries(table).map(([name, values]) => ({ kind, name, values, run }));

test.for([
  ...casesOf("job", JOB_VALUES, runJobs),
  ...casesOf("worker", WORKER_VALUES, (app, options) => runJobs(app, {}, options)),
  ...casesOf("flow", FLOW_VALUES, runFlow),
  ...casesOf("parent", PARENT_VALUES, runParent),
  ...casesOf("scheduler", REPEAT_VALUES, runScheduler),
])("the $kind option $name accepts what Redis accepts", async ({ name, values, run }) => {
  expect.hasAssertions();
  const compare = async (options: object) => {
    const [onRedis, onMesh] = await Promise.allSettled(
      backends.map((backend) => {
        backend.select();
        const app = new Application(`loose-${++queues}`, backend.connection);
        return run(app, options).finally(() => app.close());
      }),
    );
    if (onRedis?.status === "fulfilled")
      expect.soft(onMesh, JSON.stringify(options)).toEqual(onRedis);
  };

  await Promise.all(each(name, values).map(compare));
});
