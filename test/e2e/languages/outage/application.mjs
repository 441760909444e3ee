// Makes calls of every kind with default settings, at a steady rate. It prints "ready" once each kind has succeeded.
// After a line of input, it waits for the calls in flight and prints the failures as one JSON object.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, Worker, setDefaultBackendFactory } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const INTERVAL_MS = 2_500;
const LATER = { delayMs: 3_600_000 };
const stopped = once(process.stdin, "data");
const failures = {};
const fail = (kind, error) => (failures[kind] ??= []).push(String(error));
const runs = new Set();

function recordRun(id) {
  if (runs.has(id)) fail("single run", `${id} ran twice`);
  runs.add(id);
}

async function http(method, path, body, headers = {}) {
  const response = await fetch(process.env.GATEWAY_URL + path, {
    ...{ method, body: body && JSON.stringify(body) },
    headers: { ...headers, ...(body && { "content-type": "application/json" }) },
  });
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text);
}

const client = await connect();
const handlers = {
  parent: async ({ id }, ctx) => {
    recordRun(id);
    await sleep(INTERVAL_MS);
    await ctx.submit("process", null);
    await ctx.step("one", () => 1);
    await client.get(id);
  },
};
await createWorker({ handlers, concurrency: 100 }).start();
const known = await client.submit("process", null, LATER);

setDefaultBackendFactory(taskmeshBackend());
const options = { connection: {} };
const [queue, flows] = [new Queue("mail", options), new FlowProducer(options)];
const events = new QueueEvents("mail", options);
const processor = async (job) => {
  recordRun(job.id);
  await sleep(INTERVAL_MS);
  await job.updateProgress(50);
  await job.log("sent");
};
const worker = new Worker("mail", processor, { ...options, concurrency: 100 });
for (const one of [queue, flows, events, worker]) one.on("error", (e) => fail("BullMQ error", e));
for (const name of ["stalled", "failed", "lockRenewalFailed"])
  worker.on(name, (id) => fail(`BullMQ ${name}`, id));
await events.waitUntilReady();
const job = { name: "send", queueName: "mail" };
const keyed = () => ({ idempotencyKey: randomUUID() });

const CALLS = {
  "HTTP ready": () => http("GET", "/health/ready"),
  "HTTP keyed submit": () =>
    http("POST", "/tasks", { type: "process" }, { "idempotency-key": randomUUID() }),
  "HTTP large batch": () => {
    const task = () => ({ type: "process", data: "x".repeat(10_000), uniqueKey: randomUUID() });
    return http("POST", "/tasks/batch", [task()]).then(({ results }) =>
      assert.ok(results[0].task, JSON.stringify(results[0].error)),
    );
  },
  "HTTP list": () => http("GET", "/tasks?limit=1&status=scheduled"),
  "HTTP queues": () => http("GET", "/queues"),
  "client submit": () => client.submit("process", null),
  "client keyed submit": () => client.submit("process", null, keyed()),
  "client ordered submits": async () => {
    const concurrencyKey = randomUUID();
    await Promise.all([
      client.submit("process", null, { concurrencyKey, ...keyed() }),
      client.submit("process", null, { concurrencyKey }),
    ]);
  },
  "client atomic batch": () =>
    client.submitMany([{ type: "process", data: null, ...keyed() }], { atomic: true }),
  "client get": () => client.get(known.id),
  "client cancel": async () => client.cancel((await client.submit("process", null, LATER)).id),
  "client event": () => client.sendEvent(known.id, "approved", 1),
  "client result": async () => (await client.submit("parent", null, { maxAttempts: 1 })).result(),
  "BullMQ add": () => queue.add("send", {}),
  "BullMQ large add": () => queue.add("later", "x".repeat(300_000), { delay: LATER.delayMs }),
  "BullMQ counts": () => queue.getJobCounts(),
  "BullMQ flow": () => flows.add({ ...job, children: [job] }),
  "BullMQ scheduler": () => queue.upsertJobScheduler(randomUUID(), { pattern: "0 0 1 7 *" }),
  "BullMQ result": async () => (await queue.add("send", {})).waitUntilFinished(events),
};

const inFlight = {};
const startAll = () =>
  Object.entries(CALLS).map(async ([kind, call]) => {
    inFlight[kind] = (inFlight[kind] ?? 0) + 1;
    await call().catch((error) => fail(kind, error));
    if ((inFlight[kind] -= 1) === 0) delete inFlight[kind];
  });
await Promise.all(startAll());
console.log("ready");
const calls = [];
while (!(await Promise.race([stopped, sleep(INTERVAL_MS)]))) calls.push(...startAll());
// The test shows this output if a call hangs.
setInterval(() => console.log("in flight:", JSON.stringify(inFlight)), 5_000).unref();
await Promise.all(calls);
console.log(JSON.stringify({ rounds: calls.length / Object.keys(CALLS).length, failures }));
