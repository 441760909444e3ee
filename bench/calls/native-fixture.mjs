// The queues, tasks and worker that the cases of the TypeScript SDK, HTTP and the CLI use.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "taskmesh/client";
import { createWorker, NonRetryableError } from "taskmesh/worker";
import { defer, newName, times } from "./serve.mjs";

/**
 * @typedef {Awaited<ReturnType<typeof fixtureOf>>} Fixture
 * @typedef {import("taskmesh/client").Client} Client
 * @typedef {import("taskmesh/client").SubmitOptions} SubmitOptions
 * @typedef {import("taskmesh/worker").HandlerContext} Context
 */

export const HOUR_MS = 3_600_000;
export const DATA = { to: "ada@example.com" };
/** No worker has this label, so the task stays pending. */
export const UNSERVED = { requires: ["nobody"] };
export const YEARLY = { cron: "0 0 1 1 *", task: { type: "succeed", data: DATA, ...UNSERVED } };
/** The tasks of a batch, and those that a bulk action selects among the others. */
export const FEW = 20;
const BATCH = 5_000;
const CONCURRENCY = 200;
const POLL_MS = 5;
/** A worker logs each task that fails. */
const SILENT = () => undefined;

/**
 * The task type `call` runs the one that its data names.
 * @type {Readonly<Record<string, (ctx: Context) => unknown>>}
 */
export const HANDLER_CALLS = {
  progress: (ctx) => ctx.progress(50),
  stream: (ctx) => ctx.stream("chunk"),
  log: (ctx) => ctx.log.info("line"),
  step: (ctx) => ctx.step("step", () => 1),
  each: (ctx) => ctx.each("each", [1, 2], { key: String }, () => ctx.step("step", () => 1)),
  now: (ctx) => ctx.now(),
  patched: (ctx) => ctx.patched("patch"),
  sleep: (ctx) => ctx.sleep("sleep", 1),
  sleepUntil: (ctx) => ctx.sleepUntil("sleep", new Date(0)),
  waitForEvent: (ctx) => ctx.waitForEvent("event", { timeoutMs: 1 }),
  submit: (ctx) => ctx.submit("succeed"),
  invoke: (ctx) => ctx.invoke("succeed"),
  waitForChildren: (ctx) => ctx.submit("succeed").then(() => ctx.waitForChildren()),
  results: (ctx) => ctx.results(),
  retryAfter: (ctx) => ctx.attempt > 1 || ctx.retryAfter(1),
  "limits.block": (ctx) => ctx.limits.block("known", 1),
};

/** @type {Record<string, (task: { data: any }, ctx: Context) => unknown>} */
export const HANDLERS = {
  succeed: () => 1,
  fail: () => Promise.reject(new NonRetryableError("failed")),
  async call({ data }, ctx) {
    await HANDLER_CALLS[data]?.(ctx);
  },
  // A result that cannot be stored stops its task.
  stop: (_, ctx) => ctx.step("step", () => 1n),
  async workflow(_, ctx) {
    ctx.log.info("line");
    ctx.stream("chunk");
    await ctx.step("step", () => 1);
    await ctx.invoke("succeed");
  },
};

/** Creates a queue of `jobs` tasks. A tenth each is completed, dead and scheduled. @param {number} jobs */
export async function fixtureOf(jobs) {
  const client = await connect();
  const queue = newName();
  const worker = createWorker({
    handlers: HANDLERS,
    queues: [queue, "default"],
    concurrency: CONCURRENCY,
    log: SILENT,
  });
  await worker.start();
  const tenth = jobs / 10;
  // The oldest task is the last that a search reaches.
  const { id } = await client.submit("succeed", "needle", {
    queue,
    uniqueKey: "known",
    ...UNSERVED,
  });
  await submitAll(client, tenth, "succeed", { queue });
  await submitAll(client, tenth, "fail", { queue });
  while (((await client.queues.get(queue)).counts?.dead ?? 0) < tenth) await sleep(POLL_MS);
  await submitAll(client, tenth, "succeed", { queue, delayMs: HOUR_MS });
  await submitAll(client, 7 * tenth, "succeed", { queue, ...UNSERVED });
  const workflow = await client.submit("workflow", DATA, { queue });
  await workflow.result();
  await client.keys.limit("known", { concurrency: 10 });
  await client.limits.set("known", { concurrency: 10 });
  await client.schedules.put("known", YEARLY);
  return { jobs, client, queue, id, workflowId: workflow.id };
}

/** @param {Client} client @param {number} count @param {string} type @param {SubmitOptions} options */
export async function submitAll(client, count, type, options) {
  const ids = [];
  for (let left = count; left > 0; left -= BATCH) {
    const tasks = times(Math.min(left, BATCH), () => ({ type, data: DATA, ...options }));
    for (const { handle, error } of await client.submitMany(tasks)) {
      if (error !== undefined) throw error;
      ids.push(handle.id);
    }
  }
  return ids;
}

/** @param {SubmitOptions} [options] */
export const taskWith = (options) => async (/** @type {Fixture} */ f) =>
  (await f.client.submit("succeed", DATA, { queue: f.queue, ...UNSERVED, ...options })).id;
export const pendingTask = taskWith();

/** @param {string} type @param {unknown} data */
export const finished =
  (type, data = DATA) =>
  async (/** @type {Fixture} */ f) => {
    const { id } = await f.client.submit(type, data, { queue: f.queue });
    await f.client.wait(id);
    return id;
  };
export const stoppedTask = finished("stop");

/** No worker takes it after a retry. @param {Fixture} f */
export async function cancelledTask(f) {
  return (await f.client.cancel(await pendingTask(f))).id;
}

/** Returns a filter for a few new tasks among the others. @param {Fixture} f */
export async function fewPending({ client, queue }) {
  const filter = { queue, concurrencyKey: newName() };
  await submitAll(client, FEW, "succeed", { ...filter, ...UNSERVED });
  return filter;
}

/** @param {Fixture} f */
export async function fewCancelled(f) {
  const filter = await fewPending(f);
  await f.client.cancelMany(filter);
  return { ...filter, status: /** @type {const} */ ("cancelled") };
}

/** @param {Fixture} f */
export async function fewDead({ client, queue }) {
  const ids = await submitAll(client, FEW, "fail", { queue });
  await Promise.all(ids.map((id) => client.wait(id)));
  return ids;
}

/** Returns a filter for a new queue with as many tasks as the fixture's. @param {Fixture} f */
export async function allPending({ client, jobs }) {
  const filter = { queue: newName() };
  await submitAll(client, jobs, "succeed", filter);
  return filter;
}

/** @param {Fixture} f */
export async function allCancelled(f) {
  const filter = await allPending(f);
  await f.client.cancelMany(filter);
  return { ...filter, status: /** @type {const} */ ("cancelled") };
}

export const newQueue = async (/** @type {Fixture} */ f) =>
  (await f.client.queues.limit(newName(), { concurrency: 10 })).name;
export const newLimit = async (/** @type {Fixture} */ f) =>
  (await f.client.limits.set(newName(), { concurrency: 10 })).name;
export const newSchedule = async (/** @type {Fixture} */ f) =>
  (await f.client.schedules.put(newName(), YEARLY)).name;

export async function startedWorker() {
  const worker = createWorker({ handlers: HANDLERS, queues: [newName()] });
  defer(() => worker.stop());
  await worker.start();
  return worker;
}
