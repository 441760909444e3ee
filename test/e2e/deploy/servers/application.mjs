// A native and a BullMQ application on default settings, which record their calls in a journal.
// Usage: application.mjs workflows INTERVAL_MS | plain INTERVAL_MS | flood COUNT
import { randomUUID } from "node:crypto";
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const [mode, amount] = process.argv.slice(2);
const { TASKMESH_NODES: nodes, TASKMESH_TOKEN: token, CERTS: tls } = process.env;
// Without options, the SDK reads TASKMESH_CONNECTION_STRING.
const mesh = nodes === undefined ? {} : { nodes: nodes.split(","), token, tls };
const client = await connect(mesh);

if (mode === "flood") await flood(Number(amount));
else await serve(mode === "workflows", Number(amount));

function record(kind, event, { id, sentAtMs }, error) {
  const entry = { kind, event, id, sentAtMs, atMs: Date.now(), error: error?.stack };
  appendFileSync(process.env.JOURNAL, `${JSON.stringify(entry)}\n`);
}

/** With workflows, every task is delayed and fails once, and native ones have steps and a key. */
async function serve(hasWorkflows, intervalMs) {
  const order = async ({ data, attempt }, ctx) => {
    if (hasWorkflows && attempt === 1) throw new Error("transient");
    if (hasWorkflows) {
      await ctx.step("reserve", () => data.id);
      await ctx.sleep("pause", 100);
      await ctx.step("charge", () => data.id);
    }
    record("native", "finished", data);
  };
  await createWorker({ ...mesh, handlers: { order } }).start();

  setDefaultBackendFactory(taskmeshBackend(mesh));
  const queue = new Queue("mail", { connection: {} });
  const send = (job) => {
    if (hasWorkflows && job.attemptsMade === 0) throw new Error("transient");
    record("BullMQ", "finished", job.data);
  };
  await new Worker("mail", send, { connection: {} }).waitUntilReady();

  const calls = {
    native: async (data) => {
      const options = hasWorkflows ? { delayMs: 100, idempotencyKey: data.id } : {};
      const { id } = await client.submit("order", data, options);
      record("native", "acknowledged", data);
      if (hasWorkflows && !(await client.get(id))) throw new Error("the task is missing");
    },
    ...(hasWorkflows && {
      control: async (data) => {
        const { id } = await client.submit("order", data, {
          delayMs: 3_600_000,
          uniqueKey: data.id,
        });
        await client.find({ uniqueKey: data.id });
        await client.sendEvent(id, "approval", true);
        await client.cancel(id);
      },
    }),
    BullMQ: async (data) => {
      const options = hasWorkflows ? { delay: 100, attempts: 5, backoff: 100 } : {};
      const { id } = await queue.add("welcome", data, options);
      record("BullMQ", "acknowledged", data);
      if (hasWorkflows && !(await queue.getJob(id))) throw new Error("the job is missing");
    },
  };
  const callRepeatedly = async ([kind, call]) => {
    for (;;) {
      const data = { id: randomUUID(), sentAtMs: Date.now() };
      await call(data).catch((error) => record(kind, "failed", data, error));
      await sleep(intervalMs);
    }
  };
  await Promise.all(Object.entries(calls).map(callRepeatedly));
}

/** Submits to the queue "backlog" as fast as the mesh accepts. */
async function flood(total) {
  const batch = Array.from({ length: 1_000 }, () => ({
    type: "order",
    data: "x".repeat(100),
    queue: "backlog",
  }));
  let remaining = total;
  const submitter = async () => {
    while (remaining > 0) {
      remaining -= batch.length;
      const data = { id: randomUUID(), sentAtMs: Date.now() };
      const outcomes = await client.submitMany(batch);
      const rejected = outcomes.find((outcome) => outcome.error !== undefined);
      if (rejected !== undefined) record("flood", "failed", data, rejected.error);
    }
  };
  await Promise.all(Array.from({ length: 8 }, submitter));
  await client.close();
}
