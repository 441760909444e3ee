// A BullMQ application with many queues, which uses the SDK of the measured build: ROLE SETTINGS
// For each input line, the producer adds that many `tasks` at random times within one second, without awaiting each.
// A worker responds immediately, with its total and with the waits of the jobs that it has started since.
import { randomBytes, randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { bullmqOf } from "./bullmq-target.mjs";

const BUSY_QUEUES = 3;
const BUSY_SHARE = 0.75;
const JOB_MS = 100;
const BULK_PAYLOAD_BYTES = 4_096;

const [role, settings = ""] = process.argv.slice(2);
/** @type {import("./cases.js").Load & import("./application.js").Target} */
const { queues = 1, concurrency = 1, payloadBytes = 0, ...target } = JSON.parse(settings);
const { Queue, Worker, connection } = await bullmqOf(target);

const names = Array.from({ length: queues }, (_, index) => `queue-${index}`);
let seed = 1;

const respond = await (
  role === "worker" ? startWorkers : role === "bulk" ? startBulk : startProducer
)();
for await (const line of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify(await respond(JSON.parse(line).tasks))}\n`);
process.exit();

/** Unlike `performance.now()`, this clock has the same origin in every process. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** Seeded, so that every build gets the same jobs. */
function random() {
  seed = (seed * 48_271) % 2_147_483_647;
  return seed / 2_147_483_647;
}

/** @param {number} bytes */
function randomText(bytes) {
  return randomBytes(bytes).toString("base64").slice(0, bytes);
}

async function startWorkers() {
  /** @type {number[]} */
  const waitsMs = [];
  let finished = 0;
  /** @param {import("bullmq").Job} job */
  const processor = ({ data }) => {
    waitsMs.push(nowMs() - data.addedAtMs);
    return sleep(JOB_MS);
  };
  const workers = names.map((name) =>
    new Worker(name, processor, { connection, concurrency }).on("completed", () => (finished += 1)),
  );
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  return () => ({ finished, waitsMs: waitsMs.splice(0) });
}

async function startProducer() {
  const all = names.map((name) => new Queue(name, { connection }));
  await Promise.all(all.map((queue) => queue.waitUntilReady()));
  const text = randomText(payloadBytes);
  const add = async () => {
    const isBusy = random() < BUSY_SHARE || queues <= BUSY_QUEUES;
    const candidates = isBusy ? all.slice(0, BUSY_QUEUES) : all.slice(BUSY_QUEUES);
    const queue = candidates[Math.floor(random() * candidates.length)];
    await sleep(1_000 * random());
    const addedAtMs = nowMs();
    await queue?.add("job", { text, addedAtMs }, { jobId: randomUUID(), removeOnComplete: 1_000 });
    return nowMs() - addedAtMs;
  };
  return async (/** @type {number} */ tasks) => ({
    callsMs: await Promise.all(Array.from({ length: tasks }, add)),
  });
}

/** Fills a queue that has no worker, with one call per input line. */
async function startBulk() {
  const queue = new Queue("bulk", { connection });
  await queue.waitUntilReady();
  const job = { name: "job", data: { text: randomText(BULK_PAYLOAD_BYTES) } };
  return async (/** @type {number} */ tasks) => {
    if (tasks > 0) await queue.addBulk(Array.from({ length: tasks }, () => job));
    return {};
  };
}
