// The Node.js application of the soak test. It runs BullMQ jobs, and with the argument "worker" also native tasks.
// Otherwise it submits both, and prints the rounds that it has completed for each line that it reads.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { connect } from "taskmesh/client";
import { createWorker, NonRetryableError, workflow } from "taskmesh/worker";

const OPTIONS = { connection: {} };
/** Longer than the lease of a job whose worker was killed. */
const TIMEOUT_MS = 120_000;
const TEXT = "x".repeat(1_000);
const CHUNKS = 20;

setDefaultBackendFactory(taskmeshBackend());

const order = workflow(async ({ data }, ctx) => {
  await ctx.step("reserve", () => TEXT, { undo: () => undefined });
  await Promise.all([1, 2].map((item) => ctx.step(`price ${item}`, () => item)));
  await ctx.sleep("pack", 500);
  await ctx.invoke("echo", data, { queue: "orders" });
  if ((await ctx.waitForEvent("approval")) !== true) throw new NonRetryableError("rejected");
});
/** @type {import("taskmesh/worker").Handler} */
const answer = async (_task, ctx) => {
  for (let chunk = 0; chunk < CHUNKS; chunk += 1) {
    ctx.stream(chunk);
    await sleep(20);
  }
};
const embed = {
  batch: { size: 5, waitMs: 50 },
  handler: (/** @type {readonly {data: unknown}[]} */ tasks) => tasks.map(({ data }) => data),
};
const handlers = { order, answer, embed, echo: (/** @type {{data: unknown}} */ { data }) => data };
const worker = new Worker("jobs", processJob, { ...OPTIONS, concurrency: 10 });

if (process.argv[2] === "worker") {
  await createWorker({ queues: ["orders"], handlers, log: () => undefined }).start();
  process.on("SIGTERM", () => void worker.close());
} else await produce();

/** @param {import("bullmq").Job} job */
async function processJob(job) {
  if (job.name === "fails") throw new Error(`job ${job.id} failed`);
  if (job.name === "reports") await Promise.all([job.log(TEXT), job.updateProgress(50)]);
  await sleep(20);
  return job.data;
}

async function produce() {
  const client = await connect();
  const defaultJobOptions = { removeOnComplete: 500, removeOnFail: 100 };
  const queue = new Queue("jobs", { ...OPTIONS, defaultJobOptions });
  const events = new QueueEvents("jobs", OPTIONS);
  const flows = new FlowProducer(OPTIONS);
  await queue.upsertJobScheduler("tick", { every: 5_000 });
  await client.limits.set("llm", { rate: { count: 100_000, perMs: 1_000 }, concurrency: 20 });

  /** @type {Record<string, {rounds: number, failures: number}>} */
  const progress = {};
  /** @type {(name: string, intervalMs: number, round: (at: number) => Promise<unknown>) => Promise<never>} */
  const repeat = async (name, intervalMs, round) => {
    const counts = (progress[name] = { rounds: 0, failures: 0 });
    for (let at = 0; ; at += 1) {
      const interval = sleep(intervalMs);
      try {
        await round(at);
        counts.rounds += 1;
      } catch (error) {
        counts.failures += 1;
        process.stderr.write(`${name}: ${String(error)}\n`);
      }
      await interval;
    }
  };

  void repeat("BullMQ jobs", 1_000, async (at) => {
    const retries = { attempts: 2, backoff: 200 };
    await queue.addBulk([
      ...Array.from({ length: 20 }, () => ({ name: "plain", data: TEXT })),
      { name: "reports", data: at, opts: { jobId: `report-${at}`, priority: 1 } },
      { name: "plain", data: at, opts: { delay: 2_000, deduplication: { id: `user-${at}` } } },
      { name: "fails", data: at, opts: retries },
    ]);
    await (await queue.add("plain", at, { delay: TIMEOUT_MS })).remove();
    const node = { name: "plain", queueName: "jobs", opts: defaultJobOptions };
    const { job } = await flows.add({ ...node, children: [node, node] });
    await job.waitUntilFinished(events, TIMEOUT_MS);
  });

  void repeat("BullMQ queues", 5_000, async (at) => {
    const name = `tenant-${at}`;
    const [tenant, finishes] = [new Queue(name, OPTIONS), new QueueEvents(name, OPTIONS)];
    const tenantWorker = new Worker(name, processJob, OPTIONS);
    try {
      await Promise.all([finishes.waitUntilReady(), tenant.setGlobalConcurrency(2)]);
      await tenant.upsertJobScheduler("tick", { every: TIMEOUT_MS });
      await (await tenant.add("reports", at)).waitUntilFinished(finishes, TIMEOUT_MS);
    } finally {
      await Promise.all([tenantWorker.close(), finishes.close()]);
      await tenant.obliterate({ force: true });
      await tenant.close();
    }
  });

  void repeat("Node.js workflows", 1_000, async (at) => {
    const options = { queue: "orders", uniqueKey: `order-${at}`, concurrencyKey: `user-${at}` };
    const task = await client.submit("order", at, options);
    if (at % 10 === 0) await client.cancel(task.id);
    else await client.sendEvent(task.id, "approval", at % 10 !== 1);
    await client.wait(task.id, { timeoutMs: TIMEOUT_MS });
  });

  void repeat("Node.js streams", 1_000, async (at) => {
    const { id } = await client.submit("answer", at, { queue: "orders", uses: { llm: 900 } });
    let chunks = 0;
    for await (const item of client.stream(id, { signal: AbortSignal.timeout(TIMEOUT_MS) })) {
      if (item.type !== "chunk") continue;
      chunks = item.restarted ? 1 : chunks + 1;
      // Every third reader leaves early.
      if (at % 3 === 0) return;
    }
    if (chunks !== CHUNKS) throw new Error(`task ${id} streamed ${chunks} of ${CHUNKS} chunks`);
  });

  void repeat("tenants and limits", 3_000, async (at) => {
    const name = `customer-${at}`;
    await client.limits.set(name, { rate: { count: 100, perMs: 1_000 } });
    await client.keys.limit(name, { queue: "orders", concurrency: 5, weight: 2 });
    try {
      await client.limits.block(name, 100);
      const options = { queue: "orders", concurrencyKey: name, uses: { llm: 100, [name]: 1 } };
      const embedOne = async () =>
        (await client.submit("embed", TEXT, options)).result({ timeoutMs: TIMEOUT_MS });
      await Promise.all(Array.from({ length: 10 }, embedOne));
      // The removal has to cancel this one.
      await client.submit("embed", TEXT, { ...options, delayMs: TIMEOUT_MS });
    } finally {
      await Promise.all([client.keys.remove(name), client.limits.delete(name)]);
    }
  });

  void repeat("native queues", 10_000, async (at) => {
    const name = `import-${at}`;
    const importer = createWorker({ queues: [name], handlers, log: () => undefined });
    const [ownClient] = await Promise.all([connect(), importer.start()]);
    try {
      await (await ownClient.submit("echo", at, { queue: name })).result({ timeoutMs: TIMEOUT_MS });
    } finally {
      await Promise.all([importer.stop(), ownClient.close()]);
    }
  });

  for await (const _ of createInterface(process.stdin))
    process.stdout.write(`${JSON.stringify(progress)}\n`);
}
