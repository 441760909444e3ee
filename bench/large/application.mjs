// A BullMQ worker or producer, on Redis or with the SDK of the measured build: ROLE SETTINGS
// The producer adds the jobs that each request describes. The worker responds with the jobs that it has completed.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

/** @typedef {import("./deployment.js").Additions} Additions */

const QUEUE = "large";
const CONCURRENCY = 10;

const [role, settings = ""] = process.argv.slice(2);
/** @type {import("./deployment.js").Target} */
const { checkout, nodes, redisUrl } = JSON.parse(settings);
/** @type {typeof import("bullmq")} */
const bullmq = createRequire(`${checkout}/`)("bullmq");
const connection = redisUrl === undefined ? {} : { url: redisUrl };
if (nodes !== undefined) {
  /** @type {typeof import("taskmesh/bullmq")} */
  const sdk = await import(pathToFileURL(`${checkout}/dist/sdk/bullmq/index.js`).href);
  bullmq.setDefaultBackendFactory(sdk.taskmeshBackend({ nodes }));
}

const respond = await (role === "worker" ? startWorker() : startProducer());
for await (const line of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify(await respond(JSON.parse(line)))}\n`);
process.exit();

/** Unlike `performance.now()`, this clock has the same origin in every process. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * Rows like those of a database export, which cost more to parse than one long string.
 * @param {number} bytes the maximum size of their JSON
 */
function recordsOf(bytes) {
  const records = [];
  for (let id = 0, size = 1; ; id += 1) {
    const record = {
      id,
      name: `Customer ${id}`,
      email: `customer${id}@example.com`,
      balance: (id * 37) / 100,
      isActive: id % 3 === 0,
      tags: ["retail", `region-${id % 7}`],
    };
    size += JSON.stringify(record).length + 1;
    if (size > bytes) return records;
    records.push(record);
  }
}

async function startWorker() {
  /** @type {number[]} */
  const latenciesMs = [];
  let runs = 0;
  /** @param {import("bullmq").Job} job */
  const processor = async ({ name, data }) => {
    runs += 1;
    return name === "echo" ? data.records : data.records.length;
  };
  const worker = new bullmq.Worker(QUEUE, processor, { connection, concurrency: CONCURRENCY });
  worker.on("completed", ({ data }) => latenciesMs.push(nowMs() - data.dueAtMs));
  await worker.waitUntilReady();
  return () => ({ runs, latenciesMs: latenciesMs.splice(0) });
}

async function startProducer() {
  const queue = new bullmq.Queue(QUEUE, { connection });
  await queue.waitUntilReady();
  /** @param {Additions} additions */
  return async ({ name, jobs = 0, bytes = 0, intervalMs = 0 }) => {
    const records = recordsOf(bytes);
    const startMs = nowMs();
    const added = [];
    // A slow call delays no other, and a job's latency counts from the time at which it was due.
    for (let job = 0; job < jobs; job += 1) {
      const dueAtMs = startMs + job * intervalMs;
      if (dueAtMs > nowMs()) await sleep(Math.max(0, dueAtMs - nowMs()));
      const addition = queue.add(name ?? "", { dueAtMs, records }, { removeOnComplete: true });
      added.push(addition.then(() => nowMs() - dueAtMs).catch(() => undefined));
    }
    const callsMs = (await Promise.all(added)).filter((ms) => ms !== undefined);
    return { callsMs };
  };
}
