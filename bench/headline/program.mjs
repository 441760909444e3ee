// A worker or producer as an application would write it: SYSTEM ADDRESSES QUEUE [CONCURRENCY [TYPE]]
// SYSTEM is taskmesh, jetstream, or what BullMQ runs on: redis, replicated or postgres.
// BENCH_CHECKOUT names the clone whose SDK taskmesh uses.
// A producer reads one Load per line, and prints a line once all of its tasks are acknowledged.
// Both respond to an empty request with the latencies recorded since the previous one.
import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

/**
 * @typedef {{ text: string, sentMs?: number }} Payload
 * @typedef {object} Producer
 * @property {(type: string, payload: Payload) => Promise<unknown>} one
 * @property {(type: string, payloads: Payload[]) => Promise<unknown>} many
 */

/** Lets the previous task finish, so that the next one finds an idle system. */
const IDLE_GAP_MS = 10;
/** A backlog is published thousands of messages at a time, which can exceed the default of 5 s. */
const PUBLISH_TIMEOUT_MS = 60_000;
/** JetStream drains a backlog faster than with the default of 100. */
const PREFETCHED_MESSAGES = 1_000;

const [system, addresses = "", queue = "", slots, taskType] = process.argv.slice(2);
const nodes = addresses.split(",");
/** @type {number[]} */
const latenciesMs = [];
/** @type {Record<string, (task: { data: any }) => Promise<null>>} */
const handlers = {
  noop({ data }) {
    if (data.sentMs !== undefined) latenciesMs.push(nowMs() - data.sentMs);
    return Promise.resolve(null);
  },
  batched_noop: () => Promise.resolve(null),
  sleep_10ms: () => sleep(10, null),
};

/** Unlike `performance.now()`, this clock has the same origin in every process. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** @param {"client" | "worker"} name */
function importSdk(name) {
  return import(pathToFileURL(`${process.env["BENCH_CHECKOUT"]}/dist/sdk/${name}/index.js`).href);
}

async function connectToJetStream() {
  const { connect } = await import("@nats-io/transport-node");
  const { jetstream } = await import("@nats-io/jetstream");
  return jetstream(await connect({ servers: addresses }), { timeout: PUBLISH_TIMEOUT_MS });
}

/** @param {number} concurrency */
async function startWorker(concurrency) {
  if (system === "taskmesh") {
    /** @type {typeof import("../../dist/sdk/worker/index.js")} */
    const { createWorker } = await importSdk("worker");
    const batched_noop = {
      batch: { size: 50, waitMs: 0 },
      handler: (/** @type {readonly unknown[]} */ tasks) => Promise.resolve(tasks.map(() => null)),
    };
    // A baseline may have no batches.
    const own = taskType === "batched_noop" ? { batched_noop } : handlers;
    await createWorker({ nodes, handlers: own, concurrency }).start();
    return;
  }
  if (system === "jetstream") {
    const consumer = await (await connectToJetStream()).consumers.get(queue, queue);
    const handle = async (/** @type {import("@nats-io/jetstream").JsMsg} */ message) => {
      await handlers[message.subject.slice(queue.length + 1)]?.({ data: message.json() });
      message.ack();
    };
    await consumer.consume({
      max_messages: PREFETCHED_MESSAGES,
      callback: (one) => void handle(one),
    });
    return;
  }
  const { createPostgresBackend, Worker } = await import("bullmq");
  // On PostgreSQL, a limit by count makes the worker several times slower, so there it retains all
  // results.
  const options = { concurrency, removeOnComplete: { count: 500_000 } };
  const run = async (/** @type {{ name: string, data: any }} */ job) => handlers[job.name]?.(job);
  const worker =
    system === "postgres"
      ? new Worker(queue, run, { concurrency, connection: addresses }, createPostgresBackend)
      : new Worker(queue, run, { ...options, connection: { url: addresses } });
  await worker.waitUntilReady();
}

/** @returns {Promise<Producer>} */
async function startProducer() {
  if (system === "taskmesh") {
    /** @type {typeof import("../../dist/sdk/client/index.js")} */
    const { connect } = await importSdk("client");
    const client = await connect({ nodes });
    return {
      one: (type, data) => client.submit(type, data, { queue }),
      async many(type, payloads) {
        const outcomes = await client.submitMany(payloads.map((data) => ({ type, data, queue })));
        for (const { error } of outcomes) if (error !== undefined) throw error;
      },
    };
  }
  if (system === "jetstream") {
    const client = await connectToJetStream();
    /** @type {Producer["one"]} */
    const one = (type, data) => client.publish(`${queue}.${type}`, JSON.stringify(data));
    return { one, many: (type, payloads) => Promise.all(payloads.map((data) => one(type, data))) };
  }
  const { createPostgresBackend, Queue } = await import("bullmq");
  if (system === "postgres") {
    return producerOf(new Queue(queue, { connection: addresses }, createPostgresBackend));
  }
  if (system === "redis") return producerOf(new Queue(queue, { connection: { url: addresses } }));
  // WAIT only covers the writes of its own connection, so the queue has to share this one.
  const { Redis } = await import("ioredis");
  const connection = new Redis(addresses);
  const { one, many } = producerOf(new Queue(queue, { connection }));
  // The primary and one of its two replicas are a majority.
  const waitForMajority = () => connection.wait(1, 0);
  return {
    one: (name, data) => one(name, data).then(waitForMajority),
    many: (name, payloads) => many(name, payloads).then(waitForMajority),
  };
}

/**
 * @param {Pick<import("bullmq").Queue, "add" | "addBulk">} jobs
 * @returns {Producer}
 */
function producerOf(jobs) {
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
  let remaining = tasks;
  const loop = async () => {
    while (remaining > 0) {
      const count = Math.min(remaining, batch);
      remaining -= count;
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
