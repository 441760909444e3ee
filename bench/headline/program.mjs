// A worker or producer as an application would write it: SYSTEM ADDRESSES QUEUE [CONCURRENCY]
// A producer reads one Load per line, and prints a line once all of its tasks are acknowledged.
// Both respond to an empty request with the latencies recorded since the previous one.
import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {{ text: string, sentMs?: number }} Payload
 * @typedef {object} Producer
 * @property {(type: string, payload: Payload) => Promise<unknown>} one
 * @property {(type: string, payloads: Payload[]) => Promise<unknown>} many
 */

/** Lets the previous task finish, so that the next one finds an idle system. */
const IDLE_GAP_MS = 10;

const [system, addresses = "", queue = "", slots] = process.argv.slice(2);
const nodes = addresses.split(",");
const connection = { url: addresses };
/** @type {number[]} */
const latenciesMs = [];
/** @type {Record<string, (task: { data: any }) => Promise<null>>} */
const handlers = {
  noop({ data }) {
    if (data.sentMs !== undefined) latenciesMs.push(nowMs() - data.sentMs);
    return Promise.resolve(null);
  },
  sleep_10ms: () => sleep(10, null),
};

/** Unlike `performance.now()`, this clock has the same origin in every process. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** @param {number} concurrency */
async function startWorker(concurrency) {
  if (system === "taskmesh") {
    const { createWorker } = await import("../../dist/sdk/worker/index.js");
    await createWorker({ nodes, handlers, concurrency }).start();
    return;
  }
  const { Worker } = await import("bullmq");
  // Retains as many results as taskmesh does by default.
  const options = { connection, concurrency, removeOnComplete: { count: 100_000 } };
  await new Worker(queue, async (job) => handlers[job.name]?.(job), options).waitUntilReady();
}

/** @returns {Promise<Producer>} */
async function startProducer() {
  if (system === "taskmesh") {
    const { connect } = await import("../../dist/sdk/client/index.js");
    const client = await connect({ nodes });
    return {
      one: (type, data) => client.submit(type, data, { queue }),
      async many(type, payloads) {
        const outcomes = await client.submitMany(payloads.map((data) => ({ type, data, queue })));
        for (const { error } of outcomes) if (error !== undefined) throw error;
      },
    };
  }
  const { Queue } = await import("bullmq");
  const jobs = new Queue(queue, { connection });
  return {
    one: (name, data) => jobs.add(name, data),
    many: (name, payloads) => jobs.addBulk(payloads.map((data) => ({ name, data }))),
  };
}

/**
 * @param {Producer} producer
 * @param {import("./contenders.js").Load} load
 */
async function produce(producer, { type, tasks, bytes, batch, inFlight, latency }) {
  const createPayload = () => ({ text: randomBytes(bytes).toString("base64").slice(0, bytes) });
  const payload = createPayload();
  const payloads = Array.from({ length: batch }, createPayload);
  const submitOne = async () => {
    const sentMs = nowMs();
    await producer.one(type, latency === "started" ? { ...payload, sentMs } : payload);
    if (latency === "acknowledged") latenciesMs.push(nowMs() - sentMs);
    if (latency === "started") await sleep(IDLE_GAP_MS);
  };
  let left = tasks;
  const loop = async () => {
    while (left > 0) {
      const count = Math.min(left, batch);
      left -= count;
      await (batch === 1 ? submitOne() : producer.many(type, payloads.slice(0, count)));
    }
  };
  await Promise.all(Array.from({ length: inFlight }, loop));
}

if (slots !== undefined) await startWorker(Number(slots));
const producer = slots === undefined ? await startProducer() : undefined;
for await (const line of createInterface(process.stdin)) {
  const request = JSON.parse(line);
  if (producer !== undefined && "tasks" in request) await produce(producer, request);
  else process.stdout.write(JSON.stringify({ latenciesMs: latenciesMs.splice(0) }));
  process.stdout.write("\n");
}
process.exit();
