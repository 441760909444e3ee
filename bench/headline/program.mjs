// A worker or producer as an application would write it: SYSTEM ADDRESSES QUEUE [CONCURRENCY]
// A producer reads one Load per line, and prints a line once all of its tasks are acknowledged.
import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

/** @typedef {(type: string, payloads: unknown[]) => Promise<unknown>} Submit */

const [system, addresses = "", queue = "", slots] = process.argv.slice(2);
const nodes = addresses.split(",");
const connection = { url: addresses };
/** @type {Record<string, () => Promise<null>>} */
const handlers = { noop: () => Promise.resolve(null), sleep_10ms: () => sleep(10, null) };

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
  await new Worker(queue, async ({ name }) => handlers[name]?.(), options).waitUntilReady();
}

/** @returns {Promise<Submit>} */
async function startProducer() {
  if (system === "taskmesh") {
    const { connect } = await import("../../dist/sdk/client/index.js");
    const client = await connect({ nodes });
    return async (type, payloads) => {
      const outcomes = await client.submitMany(payloads.map((data) => ({ type, data, queue })));
      for (const { error } of outcomes) if (error !== undefined) throw error;
    };
  }
  const { Queue } = await import("bullmq");
  const jobs = new Queue(queue, { connection });
  return (name, payloads) => jobs.addBulk(payloads.map((data) => ({ name, data })));
}

/**
 * @param {Submit} submit
 * @param {import("./contenders.js").Load} load
 */
async function produce(submit, { type, tasks, bytes, batch, inFlight }) {
  const payloads = Array.from({ length: batch }, () => ({
    text: randomBytes(bytes).toString("base64").slice(0, bytes),
  }));
  let left = tasks;
  const loop = async () => {
    while (left > 0) {
      const next = payloads.slice(0, left);
      left -= next.length;
      await submit(type, next);
    }
  };
  await Promise.all(Array.from({ length: inFlight }, loop));
}

if (slots !== undefined) await startWorker(Number(slots));
const submit = slots === undefined ? await startProducer() : undefined;
for await (const line of createInterface(process.stdin)) {
  if (submit !== undefined) await produce(submit, JSON.parse(line));
  process.stdout.write("\n");
}
process.exit();
