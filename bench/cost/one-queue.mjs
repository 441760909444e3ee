// A worker or a producer that uses the SDK of the measured build: ROLE SETTINGS
// Each input line has a number of tasks. The producer spreads that many over one second, and the worker responds
// once it has run that many in total.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

/** @typedef {(payloads: { text: string }[]) => Promise<unknown>} Call */
/** @typedef {(tasks: number) => Promise<object>} Responder */

const QUEUE = "default";
const STEPS = 10;
const TIMEOUT_MS = 120_000;

const [role, settings = ""] = process.argv.slice(2);
/** @type {import("./cases.js").Load & { checkout: string, connection: { nodes: string[] }, databaseUrl?: string }} */
const {
  checkout,
  connection: { nodes },
  databaseUrl,
  call,
  batch = 1,
  concurrency,
  payloadBytes = 16,
} = JSON.parse(settings);
const isBullMq = call === "add" || call === "addBulk";

const respond = await (role === "worker" ? startWorker() : startProducer());
for await (const line of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify(await respond(JSON.parse(line).tasks))}\n`);
process.exit();

/** Unlike `performance.now()`, this clock has the same origin in every process. */
function nowMs() {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** @param {string} name */
function importSdk(name) {
  return import(pathToFileURL(`${checkout}/dist/sdk/${name}/index.js`).href);
}

async function importBullMq() {
  /** @type {typeof import("bullmq")} */
  const bullmq = createRequire(`${checkout}/`)("bullmq");
  /** @type {typeof import("taskmesh/bullmq")} */
  const { taskmeshBackend } = await importSdk("bullmq");
  bullmq.setDefaultBackendFactory(taskmeshBackend({ nodes }));
  return bullmq;
}

/** @returns {Promise<Responder>} */
async function startWorker() {
  const progress = new EventEmitter();
  const slots = concurrency === undefined ? {} : { concurrency };
  let [finished, expected] = [0, 0];
  const finish = () => {
    finished += 1;
    if (finished === expected) progress.emit("done");
  };
  if (isBullMq) {
    const { Worker } = await importBullMq();
    const worker = new Worker(QUEUE, async () => undefined, { connection: {}, ...slots });
    await worker.on("completed", finish).waitUntilReady();
  } else {
    /** @type {typeof import("taskmesh/worker")} */
    const { createWorker } = await importSdk("worker");
    await createWorker({
      nodes,
      ...slots,
      handlers: {
        noop: finish,
        async steps(_, ctx) {
          for (let step = 0; step < STEPS; step += 1) await ctx.step(`step-${step}`, () => step);
          finish();
        },
      },
    }).start();
  }
  return async (tasks) => {
    expected = tasks;
    if (finished < expected)
      await once(progress, "done", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    assert.equal(finished, expected, "a task ran twice");
    return { atMs: nowMs() };
  };
}

/** @returns {Promise<Responder>} */
async function startProducer() {
  const send = await (isBullMq ? bullMqCall() : call === "outbox" ? outboxCall() : nativeCall());
  const payloads = Array.from({ length: batch }, () => ({
    text: randomBytes(payloadBytes).toString("base64").slice(0, payloadBytes),
  }));
  return async (tasks) => {
    const callsMs = [];
    const intervalMs = (1_000 * batch) / tasks;
    let [dueAtMs, lastCallAtMs] = [nowMs(), 0];
    for (let sent = 0; sent < tasks; sent += batch) {
      if (dueAtMs > nowMs()) await sleep(Math.max(0, dueAtMs - nowMs()));
      lastCallAtMs = nowMs();
      await send(payloads.slice(0, tasks - sent));
      callsMs.push(nowMs() - lastCallAtMs);
      // Catching up after a slow call would let tasks share log entries.
      dueAtMs = Math.max(dueAtMs + intervalMs, nowMs());
    }
    return { callsMs, lastCallAtMs };
  };
}

/** @returns {Promise<Call>} */
async function bullMqCall() {
  const { Queue } = await importBullMq();
  const queue = new Queue(QUEUE, { connection: {} });
  await queue.waitUntilReady();
  return call === "add"
    ? (payloads) => Promise.all(payloads.map((data) => queue.add("noop", data)))
    : (payloads) => queue.addBulk(payloads.map((data) => ({ name: "noop", data })));
}

/** @returns {Promise<Call>} */
async function nativeCall() {
  /** @type {typeof import("taskmesh/client")} */
  const { connect } = await importSdk("client");
  const client = await connect({ nodes });
  if (call === "submit") return ([data]) => client.submit("noop", data);
  if (call === "steps") return async ([data]) => (await client.submit("steps", data)).result();
  return async (payloads) => {
    if (call === "drain") await client.queues.pause(QUEUE);
    const outcomes = await client.submitMany(payloads.map((data) => ({ type: "noop", data })));
    for (const { error } of outcomes) assert.ifError(error);
    if (call === "drain") await client.queues.resume(QUEUE);
  };
}

/** @returns {Promise<Call>} */
async function outboxCall() {
  /** @type {typeof import("taskmesh/outbox")} */
  const { createOutbox } = await importSdk("outbox");
  const { Client } = await import("pg");
  const [outbox, client] = [createOutbox(), new Client(databaseUrl)];
  await client.connect();
  return async (payloads) => {
    await client.query("BEGIN");
    await outbox.submitMany(
      client,
      payloads.map((data) => ({ type: "noop", data })),
    );
    await client.query("COMMIT");
  };
}
