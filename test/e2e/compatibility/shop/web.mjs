// Submits the tasks of tasks.mjs. The arguments name the functions to run.
import { connect } from "taskmesh/client";
import { record, repeatUntilStopped } from "./services.mjs";
import { tasks } from "./tasks.mjs";

const HOUR_MS = 3_600_000;

const client = await connect({ tasks });

const submit = (type, name, data = {}, options = {}) =>
  client.submit(type, { id: `js ${name}`, ...data }, options);

async function submitWithKeys(text) {
  await submit("email", "idempotent", { text }, { idempotencyKey: "js-request" });
  await submit("email", "unique", { text }, { uniqueKey: "js-user", delayMs: HOUR_MS });
  await submit("email", "debounced", { text }, { debounce: { key: "js-page", delayMs: HOUR_MS } });
}

const remind = (name, options) =>
  submit("remind", name, { at: new Date("2030-01-31T09:00Z") }, options);

async function open() {
  await client.queues.limit("js-ledger", { perKey: { ordered: true } });
  await client.queues.limit("js-exports", { concurrency: 1 });
  await client.queues.pause("js-paused");
  await submitWithKeys("first");
  await remind("delayed", { delayMs: HOUR_MS });
  await submit("webhook", "backoff");
  await submit("invoice", "dead");
  const cancelled = await submit("email", "cancelled", { text: "sent" }, { delayMs: HOUR_MS });
  await client.cancel(cancelled.id);
  const running = await submit("export", "running");
  await submit("export", "pending");
  await submit("summary", "dependent", {}, { after: [running.id] });
  await submit("email", "paused", { text: "sent" }, { queue: "js-paused" });
  for (const amount of [100, -30, -20])
    await submit("post", "ledger", { amount }, { concurrencyKey: "ada" });
  for (const name of ["approved", "rejected", "withdrawn"]) await submit("order", name);
  await submit("trip", "trip");
  await submit("subscription", "subscription");
  await submit("trial", "trial");
  await submit("album", "album", { files: ["a.png", "bb.png"] });
  await submit("avatar", "avatar", { file: "ccc.png" });
}

async function serve() {
  await client.schedules.put("js-rates", {
    cron: "*/2 * * * * *",
    task: { type: "email", data: { id: "js schedule", text: "tick" }, uniqueKey: "js-rates" },
  });
  await repeatUntilStopped(async (name) => {
    const order = await submit("order", name);
    await client.sendEvent(order.id, "approval", true);
    record(`js ${name}`, "acknowledged");
  });
}

async function close() {
  await submitWithKeys("second");
  await remind("reminder");
  await submit("post", "ledger", { amount: 5 }, { concurrencyKey: "ada" });
  await client.queues.resume("js-paused");
}

for (const name of process.argv.slice(2)) await { open, serve, close }[name]();
await client.close();
