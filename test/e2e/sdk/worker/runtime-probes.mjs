// Runs a worker and a client on the current runtime, and prints the outcome of each probe as JSON.
// Arguments: a unique prefix for task types, and the connection options as JSON.
import { once } from "node:events";
import { setTimeout as importedTimeout } from "node:timers";
import { scheduler, setInterval as ticks, setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";
import { createClient } from "taskmesh/client";
import { createWorker, runHandler, workflow } from "taskmesh/worker";

const [prefix, connectionJson] = process.argv.slice(2);
const connection = JSON.parse(connectionJson);
const TIMER_MS = 200;
const promisified = promisify(setTimeout);

const TIMERS = {
  setTimeout: (fire) => setTimeout(() => fire(), TIMER_MS),
  setInterval: (fire) => setInterval(() => fire(), TIMER_MS).unref(),
  imported: (fire) => importedTimeout(fire, TIMER_MS),
  promise: (fire) => delay(TIMER_MS).then(fire),
  promisified: (fire) => promisified(TIMER_MS).then(fire),
  scheduler: (fire) => scheduler.wait(TIMER_MS).then(fire),
  iterator: async (fire) => {
    for await (const _ of ticks(TIMER_MS)) break;
    fire();
  },
  signal: (fire) => AbortSignal.timeout(TIMER_MS).addEventListener("abort", fire),
  sleep: (fire) => (globalThis.Bun?.sleep ?? delay)(TIMER_MS).then(fire),
};

/** The retry replays the race. It avoids `Promise.race`, which would keep its winner even against an unseen timer. */
const race = workflow(async ({ data: timer }, ctx) => {
  let finish;
  const finished = new Promise((resolve) => (finish = resolve));
  let slow = Promise.resolve();
  const winner = await new Promise((resolve) => {
    TIMERS[timer](() => resolve("timer"));
    slow = ctx.step("slow", () => finished).then(resolve);
  });
  await ctx.step(winner, () => finish("step"));
  await slow;
  if (ctx.attempt === 1) throw new Error("replay");
  return winner;
});

const order = workflow(async (_, ctx) => {
  const parts = await Promise.all([1, 2].map((n) => ctx.step(`part-${n}`, () => n)));
  await ctx.sleep("nap", 10);
  return parts;
});

const handlers = {
  [`${prefix}-echo`]: ({ data }) => data,
  [`${prefix}-hang`]: (_, ctx) => once(ctx.signal, "abort"),
  [`${prefix}-race`]: race,
  [`${prefix}-order`]: order,
};

// The application is older than any lease when its worker starts.
if ("Bun" in globalThis || "Deno" in globalThis) {
  const bigint = process.hrtime.bigint.bind(process.hrtime);
  process.hrtime.bigint = () => bigint() + 3_600_000_000_000n;
}
const worker = createWorker({ ...connection, handlers });
await worker.start();
const client = createClient(connection);

async function run(type, data, options) {
  const task = await client.submit(`${prefix}-${type}`, data, options);
  return task.result().catch((error) => error.message);
}

const winners = await Promise.all(
  Object.keys(TIMERS).map(async (name) => [name, await run("race", name)]),
);
const outcomes = {
  echoes: await Promise.all(Array.from({ length: 50 }, (_, n) => run("echo", n))),
  timeout: await run("hang", null, { timeoutMs: 50, maxAttempts: 1 }),
  order: await run("order", null),
  simulatedOrder: await runHandler(order, null),
  changedWinners: winners.filter(([, winner]) => winner !== "timer"),
};
await worker.stop();
await client.close();
console.log(JSON.stringify(outcomes));
