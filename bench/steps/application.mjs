// The measured application: one process that submits and runs jobs, checks their results and prints its metrics
// as JSON.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { connect } from "taskmesh/client";
import { createWorker, defineTasks, task } from "taskmesh/worker";

/**
 * @typedef {Record<string, number>} Figures
 * @typedef {(name: string, run: () => Promise<number>) => Promise<number>} Step
 * @typedef {object} Dbos The part of DBOS that is used; the package is installed on demand.
 * @property {(config: object) => void} setConfig
 * @property {() => Promise<void>} launch
 * @property {() => Promise<void>} shutdown
 * @property {<Job>(job: Job, config: {name: string}) => Job} registerWorkflow
 * @property {(run: () => Promise<number>, config: {name: string}) => Promise<number>} runStep
 */

const BATCH = 1_000;
const DAY_MS = 86_400_000;
const WARM_UP_CHILDREN = 2_000;
const SLEEPER_SLOTS = 500;
const PARALLEL_STEPS = 50_000;
const PARALLEL_JOBS = 10;
const MODES = {
  steps: measureSteps,
  dbos: measureDbos,
  replay: measureReplay,
  children: measureChildren,
  sleepers: startSleepers,
  submitSleepers,
  parallel: measureParallel,
  submitFanOuts,
};

const { mode, nodes, url, folder, variant, poolSize, jobs, steps, seconds, warmUpMs, count } =
  /** @type {{mode: keyof typeof MODES, nodes: string[], url: string, folder?: string, variant?: string} & Record<"poolSize" | "jobs" | "steps" | "seconds" | "warmUpMs" | "count", number>} */ (
    JSON.parse(process.argv[2] ?? "")
  );
process.stdout.write(`${JSON.stringify(await MODES[mode]())}\n`);

/** @param {Step} step */
async function runSteps(step) {
  let sum = 0;
  for (let index = 0; index < steps; index += 1) {
    sum += await step(`step-${index}`, () => Promise.resolve(1));
  }
  return sum;
}

/**
 * Keeps `jobs` jobs in flight, each from its submission to its result.
 * @param {() => Promise<unknown>} runJob
 * @returns {Promise<Figures>}
 */
async function measureRate(runJob) {
  /** @param {number} durationMs */
  const measure = async (durationMs) => {
    const startMs = performance.now();
    let finished = 0;
    const loop = async () => {
      while (performance.now() - startMs < durationMs) {
        assert.equal(await runJob(), steps);
        finished += 1;
      }
    };
    await Promise.all(Array.from({ length: jobs }, loop));
    return (1_000 * finished * steps) / (performance.now() - startMs);
  };
  await measure(warmUpMs);
  return { "steps per s": await measure(1_000 * seconds) };
}

/** Calls the workflow directly, so that DBOS does not have to poll a queue. */
async function measureDbos() {
  const { DBOS } = /** @type {{DBOS: Dbos}} */ (createRequire(`${folder}/`)("@dbos-inc/dbos-sdk"));
  const job = DBOS.registerWorkflow(() => runSteps((name, run) => DBOS.runStep(run, { name })), {
    name: "job",
  });
  DBOS.setConfig({
    name: "bench",
    systemDatabaseUrl: url,
    systemDatabasePoolSize: poolSize,
    runAdminServer: false,
    logLevel: "error",
  });
  await DBOS.launch();
  const metrics = await measureRate(job);
  await DBOS.shutdown();
  return metrics;
}

function measureSteps() {
  return withWorker(jobs, (client) =>
    measureRate(async () => (await client.submit("job", null)).result()),
  );
}

/** @returns {Promise<typeof import("taskmesh/worker")>} */
function importWorkerSdk() {
  return import(folder === undefined ? "taskmesh/worker" : `${folder}/dist/sdk/worker/index.js`);
}

/**
 * A step that returns 1. A baseline passes the signal and the key only to a step with options.
 * @param {Pick<import("taskmesh/worker").HandlerContext, "step">} ctx
 * @param {string} name
 */
function stepOf(ctx, name) {
  if (variant === "signal") return ctx.step(name, ({ signal }) => Number(!signal.aborted), {});
  if (variant === "key")
    return ctx.step(name, ({ idempotencyKey }) => Number(idempotencyKey !== ""), {});
  return variant === "options"
    ? ctx.step(name, () => 1, { maxAttempts: 2 })
    : ctx.step(name, () => 1);
}

async function measureParallel() {
  const sdk = await importWorkerSdk();
  const ids = Array.from({ length: count }, (_, id) => id);
  const fanOut = sdk.workflow(async (_, ctx) => {
    const step = (/** @type {string} */ name) => stepOf(ctx, name);
    const sums = await Promise.all(
      ids.map(async (id) => (await step(`load-${id}`)) + (await step(`send-${id}`))),
    );
    return sums.reduce((a, b) => a + b);
  });
  const worker = sdk.createWorker({ nodes, concurrency: PARALLEL_JOBS, handlers: { fanOut } });
  await worker.start();
  await runInAnotherProcess("submitFanOuts");
  const before = process.cpuUsage();
  await runInAnotherProcess("submitFanOuts");
  const { user, system } = process.cpuUsage(before);
  await worker.stop();
  return { "worker CPU time per step, µs": (user + system) / PARALLEL_STEPS };
}

async function submitFanOuts() {
  const client = await connect({ nodes, timeoutMs: 60_000 });
  const loop = async () => {
    for (let done = 0; done < PARALLEL_STEPS / PARALLEL_JOBS; done += 2 * count)
      assert.equal(await (await client.submit("fanOut", null)).result(), 2 * count);
  };
  await Promise.all(Array.from({ length: PARALLEL_JOBS }, loop));
  await client.close();
  return {};
}

/** @param {string} otherMode */
function runInAnotherProcess(otherMode) {
  const settings = JSON.stringify({ mode: otherMode, nodes, count });
  return promisify(execFile)(process.execPath, [fileURLToPath(import.meta.url), settings]);
}

/** Measures from the resumption of the queue to the result, on a new worker. */
async function measureReplay() {
  const names = Array.from({ length: count }, (_, index) => `step-${index}`);
  const startWorker = async (/** @type {string[]} */ version) => {
    let executed = 0;
    const worker = createWorker({
      nodes,
      tasks: defineTasks({ deployed: task() }),
      handlers: {
        deployed: async (_, ctx) => {
          for (const name of version) await ctx.step(name, () => (executed += 1));
          await ctx.waitForEvent("go");
          return executed;
        },
      },
    });
    await worker.start();
    return worker;
  };
  const client = await connect({ nodes, timeoutMs: 60_000 });
  const before = await startWorker(names);
  const job = await client.submit("deployed", null, { maxAttempts: 1 });
  while ((await client.get(job.id)).status !== "scheduled") await sleep(50);
  await before.stop();
  const changed = names.with(count / 2, "renamed").toSpliced(1, 1);
  await client.queues.pause("default");
  await client.sendEvent(job.id, "go", true);
  const after = await startWorker([...changed, "added"]);
  const startMs = performance.now();
  await client.queues.resume("default");
  assert.equal(await job.result(), 2);
  const elapsedMs = performance.now() - startMs;
  await Promise.all([client.close(), after.stop()]);
  return { "replay, ms": elapsedMs };
}

function measureChildren() {
  return withWorker(1, async (client) => {
    const runParent = async (/** @type {number} */ size) => {
      const startMs = performance.now();
      const parent = await client.submit("parent", size, { maxAttempts: 1 });
      assert.equal(await parent.result(), (size * (size - 1)) / 2);
      return performance.now() - startMs;
    };
    await runParent(Math.min(count, WARM_UP_CHILDREN));
    const elapsedMs = await runParent(count);
    return { "total, s": elapsedMs / 1_000, "per child, µs": (1_000 * elapsedMs) / count };
  });
}

function startSleepers() {
  return withWorker(SLEEPER_SLOTS, async (client) => {
    const startMs = performance.now();
    const waitUntilAsleep = async (/** @type {number} */ target) => {
      for (;;) {
        const { counts } = await client.queues.get("default");
        assert.equal(counts?.dead ?? 0, 0);
        if ((counts?.scheduled ?? 0) >= target) return;
        await sleep(50);
      }
    };
    // Another process submits the tasks, so that this one holds only the worker's memory.
    await runInAnotherProcess("submitSleepers");
    await waitUntilAsleep(count);
    const peakKb = /VmHWM:\s+(\d+) kB/.exec(readFileSync("/proc/self/status", "utf8"))?.[1];
    return {
      "until all sleep, s": (performance.now() - startMs) / 1_000,
      "worker, peak, MB": Math.round(Number(peakKb) / 1_024),
    };
  });
}

async function submitSleepers() {
  const client = await connect({ nodes, timeoutMs: 60_000 });
  // With a single attempt, a scheduled task cannot be one that waits for a retry.
  await inBatches(count, () => client.submit("sleeper", null, { maxAttempts: 1 }));
  await client.close();
  return {};
}

/**
 * @param {number} concurrency
 * @param {(client: import("taskmesh/client").Client) => Promise<Figures>} measure
 */
async function withWorker(concurrency, measure) {
  const sdk = await importWorkerSdk();
  const worker = sdk.createWorker({
    nodes,
    concurrency,
    tasks: defineTasks({ job: task(), parent: task(), child: task(), sleeper: task() }),
    handlers: {
      job: (_, ctx) => runSteps((name) => stepOf(ctx, name)),
      child: ({ data }) => data,
      // The submissions are outside a step, so the time includes replaying them.
      parent: async ({ data }, ctx) => {
        await inBatches(Number(data), (index) => ctx.submit("child", index));
        const children = await ctx.waitForChildren();
        let sum = 0;
        for await (const { result } of children.results()) sum += Number(result);
        return sum;
      },
      sleeper: async ({ id }, ctx) => {
        await ctx.step("reserve", () => ({ reservation: id }));
        await ctx.sleep("pause", DAY_MS);
      },
    },
  });
  await worker.start();
  const client = await connect({ nodes, timeoutMs: 60_000 });
  const metrics = await measure(client);
  await client.close();
  await worker.stop();
  return metrics;
}

/**
 * @param {number} total
 * @param {(index: number) => Promise<unknown>} submit
 */
async function inBatches(total, submit) {
  for (let first = 0; first < total; first += BATCH) {
    const length = Math.min(BATCH, total - first);
    await Promise.all(Array.from({ length }, (_, offset) => submit(first + offset)));
  }
}
