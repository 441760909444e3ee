// Runs a worker and a client on the current runtime, and prints the outcome of each probe as JSON.
// Arguments: a unique prefix for task types, and the connection options as JSON.
import { once } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { createClient } from "taskmesh/client";
import { createWorker, runHandler, workflow } from "taskmesh/worker";

const [prefix, connectionJson] = process.argv.slice(2);
const connection = JSON.parse(connectionJson);

/** Depends on how the runtime's combinators and `await` subscribe to a promise. */
const race = workflow(async (_, ctx) => {
  const winners = [];
  for (const combine of [(calls) => Promise.race(calls), (calls) => Promise.any(calls)]) {
    const lost = ctx.sleep("lost", 1_000).then(() => "revived");
    winners.push(await combine([ctx.waitForEvent("never"), lost, ctx.step("quick", () => "step")]));
    winners.push(await lost);
  }
  return winners;
});

/** Depends on when the runtime's microtasks have drained. */
const marked = async (_, ctx) => {
  await ctx.each("items", [1, 2], { key: (n) => n, concurrency: 2 }, (n) =>
    delay(n).then(() => ctx.step("a", () => n)),
  );
  for (const name of ["before", "before", "after", "after"]) {
    for (let hops = 0; hops < 100; hops += 1) await Promise.resolve();
    if (name === "after") await delay(1);
    await ctx.step(name, () => 1);
  }
};

const order = workflow(async (_, ctx) => {
  const parts = await Promise.all([1, 2].map((n) => ctx.step(`part-${n}`, () => n)));
  await ctx.sleep("nap", 10);
  return parts;
});

const handlers = {
  [`${prefix}-echo`]: ({ data }) => data,
  [`${prefix}-hang`]: (_, ctx) => once(ctx.signal, "abort"),
  [`${prefix}-race`]: race,
  [`${prefix}-marked`]: marked,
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

const outcomes = {
  echoes: await Promise.all(Array.from({ length: 50 }, (_, n) => run("echo", n))),
  timeout: await run("hang", null, { timeoutMs: 50, maxAttempts: 1 }),
  order: await run("order", null),
  simulatedOrder: await runHandler(order, null),
  race: await run("race", null),
  marked: await run("marked", null),
};
await worker.stop();
await client.close();
console.log(JSON.stringify(outcomes));
