// Holds long-lived connections of the TypeScript SDK. See replace-nodes.ts.
// The last argument selects a group. Each has its own process, because the connections of one share their addresses.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, createClient } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const CHECK_TIMEOUT_MS = 40_000;
const SUBMIT_INTERVAL_MS = 500;
const PATIENT = { timeoutMs: 600_000 };
/** On a starved machine, a worker rightly aborts its tasks if its lease or its witnesses are late. */
const NEVER_ABORTS = { leaseMs: 600_000, fastTakeover: false };

const replaced = once(process.stdin, "data");
const serve = (handlers, options) =>
  createWorker({ ...options, handlers, log: () => undefined }).start();
const run = async (client, type) => (await client.submit(type, null)).result();

/** Each group opens its connections, and returns a check for each kind. */
const GROUPS = {
  async busy() {
    const client = await connect(PATIENT);
    const runs = [];
    const handlers = {
      long: async ({ id }, ctx) => {
        runs.push(id);
        await ctx.step("before", () => 1);
        await replaced;
        await ctx.step("after", () => 2);
      },
      tick: ({ id }) => void runs.push(id),
    };
    await serve(handlers, NEVER_ABORTS);
    await serve({ rare: (_, ctx) => ctx.step("first", () => 1) });
    const held = await client.submit("long", null);
    while (runs.length === 0) await sleep(20);
    const ticks = [];
    const producer = (async () => {
      while (!(await Promise.race([replaced, sleep(SUBMIT_INTERVAL_MS)])))
        ticks.push(await client.submit("tick", null));
    })();
    const ranOnce = async (handle) => {
      const task = await client.wait(handle.id);
      assert.equal(task.status, "completed");
      assert.equal(runs.filter((id) => id === handle.id).length, 1, JSON.stringify(task.history));
    };
    return {
      "busy client": () => producer,
      "busy worker": () => Promise.all(ticks.map(ranOnce)),
      "running task": () => ranOnce(held),
      "idle worker": () => run(client, "rare"),
    };
  },

  async worker() {
    const client = createClient();
    await serve({ outer: () => run(client, "inner"), inner: () => 1 });
    return { "client that a worker's process first uses later": () => run(client, "outer") };
  },

  async clients() {
    const [idle, waiting, watching] = await Promise.all([connect(), connect(), connect()]);
    const { id } = await idle.submit("process", null, { delayMs: 3_600_000 });
    const wait = waiting.wait(id, PATIENT);
    const cancellation = (async () => {
      for await (const change of watching.watch({ ids: [id] }))
        if (change.status === "cancelled") return;
      assert.fail("the stream ended");
    })();
    return {
      "idle client": () => idle.cancel(id),
      "result wait": () => wait,
      "event stream": () => cancellation,
      "later client": async () => (await connect()).get(id),
      "later worker": () => serve({ later: () => 1 }).then(() => run(idle, "later")),
    };
  },

  async bullmq() {
    const { FlowProducer, Queue, QueueEvents, Worker, setDefaultBackendFactory } =
      await import("bullmq");
    const { taskmeshBackend } = await import("taskmesh/bullmq");
    setDefaultBackendFactory(taskmeshBackend());
    const options = { connection: {} };
    const [queue, flows] = [new Queue("mail", options), new FlowProducer(options)];
    const events = new QueueEvents("mail", options);
    const worker = new Worker("mail", () => Promise.resolve(), options);
    await Promise.all([queue, flows, events, worker].map((one) => one.waitUntilReady()));
    const job = { name: "send", queueName: "mail" };
    return {
      "BullMQ Worker": () => once(worker, "completed"),
      "BullMQ QueueEvents": () => once(events, "added"),
      "BullMQ Queue": () => queue.add("send", {}),
      "BullMQ FlowProducer": () => flows.add({ ...job, children: [job] }),
    };
  },

  async outbox() {
    const { default: pg } = await import("pg");
    const { OUTBOX_SQL, startRelay } = await import("taskmesh/outbox");
    const databaseUrl = process.argv.at(-2);
    const pool = new pg.Pool({ connectionString: databaseUrl });
    await pool.query(OUTBOX_SQL);
    await startRelay({ databaseUrl });
    return {
      "outbox relay": async () => {
        await pool.query("INSERT INTO taskmesh_outbox (type, data) VALUES ('process', '{}')");
        while ((await pool.query("SELECT FROM taskmesh_outbox")).rowCount > 0) await sleep(100);
      },
    };
  },
};

const checks = await GROUPS[process.argv.at(-1)]();
console.log("ready");
await replaced;
const outcomes = Object.entries(checks).map(async ([kind, check]) => [
  kind,
  await Promise.race([check().then(() => "ok", String), sleep(CHECK_TIMEOUT_MS, "timed out")]),
]);
console.log(JSON.stringify(Object.fromEntries(await Promise.all(outcomes))));
