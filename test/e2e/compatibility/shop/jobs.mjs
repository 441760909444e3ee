// The shop's BullMQ jobs. The arguments name the functions to run.
import { once } from "node:events";
import { FlowProducer, Queue, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { failInOutage, record, repeatUntilStopped } from "./services.mjs";

setDefaultBackendFactory(taskmeshBackend());

const options = { connection: {} };
const mail = new Queue("mail", options);
const reports = new Queue("reports", options);
const data = (name, text) => ({ id: `bullmq ${name}`, text });

const processors = {
  send: (job) => record(job.data.id, job.data.text, job.id),
  flaky: (job) => {
    record(job.data.id, `${job.attemptsMade} attempts made`);
    failInOutage();
  },
  part: (job) => job.data.rows,
  total: async (job) => {
    const rows = Object.values(await job.getChildrenValues());
    record(job.data.id, `${rows.reduce((sum, count) => sum + count)} rows`);
  },
};

async function work() {
  const workers = ["mail", "reports"].map(
    (name) => new Worker(name, async (job) => processors[job.name](job), options),
  );
  await once(process, "SIGTERM");
  await Promise.all(workers.map((worker) => worker.close()));
}

const addWithKeys = (text) =>
  mail.addBulk([
    { name: "send", data: data("completed", text), opts: { jobId: "welcome" } },
    {
      name: "send",
      data: data("delayed", text),
      opts: { delay: 3_600_000, deduplication: { id: "digest" } },
    },
  ]);

async function open() {
  await reports.pause();
  await addWithKeys("first");
  await mail.add("flaky", data("failed"), { jobId: "has-failed" });
  await mail.add("flaky", data("backoff"), { attempts: 2, backoff: 3_600_000 });
  for (const priority of [30, 10])
    await reports.add("send", data("prioritized", `priority ${priority}`), { priority });
  const flows = new FlowProducer(options);
  await flows.add({
    name: "total",
    queueName: "mail",
    data: data("flow"),
    children: [
      { name: "part", queueName: "mail", data: { rows: 3 } },
      { name: "part", queueName: "reports", data: { rows: 4 } },
    ],
  });
  await flows.close();
}

async function serve() {
  const template = { name: "send", data: data("schedule", "tick") };
  await mail.upsertJobScheduler("rates", { every: 2_000 }, template);
  await repeatUntilStopped(async (name) => {
    await mail.add("send", data(name, "sent"));
    record(`bullmq ${name}`, "acknowledged");
  });
}

async function close() {
  await addWithKeys("second");
  await reports.add("send", data("prioritized", "priority 20"), { priority: 20 });
  await reports.resume();
  await (await mail.getJob("has-failed")).retry();
  for (const job of await mail.getDelayed()) if (!job.repeatJobKey) await job.promote();
}

for (const name of process.argv.slice(2)) await { work, open, serve, close }[name]();
await Promise.all([mail.close(), reports.close()]);
