// The conformance driver of the TypeScript SDK. See driver.ts for the protocol.
import { createInterface } from "node:readline";
import { connect, TaskmeshError } from "taskmesh/client";
import { createWorker, NonRetryableError } from "taskmesh/worker";

/** @typedef {import("./driver.js").Script} Script */

const [nodes = "", type = ""] = process.argv.slice(2);
/** @type {Map<string, string[]>} */
const traces = new Map();
/** @type {Map<string, string[]>} How each run ended, as worker middleware saw it. */
const runOutcomes = new Map();

/** @type {(() => void)[]} */
const held = [];

const worker = createWorker({
  nodes,
  concurrency: 1,
  middleware: [
    async (task, ctx, next) => {
      const recordOutcome = (/** @type {string} */ text) =>
        runOutcomes.set(task.id, [...(runOutcomes.get(task.id) ?? []), text]);
      try {
        await next();
        recordOutcome(ctx.isSuspended ? "suspended" : "returned");
      } catch (error) {
        recordOutcome(
          `${/** @type {Error} */ (error).message}${ctx.isLastAttempt ? " finally" : ""}`,
        );
        throw error;
      }
    },
  ],
  handlers: {
    [type]: async (task, ctx) => {
      const isFirstRun = !traces.has(task.id);
      const trace = traces.get(task.id) ?? [];
      traces.set(task.id, trace);
      /** @type {(op: Script[number]) => Promise<unknown>} */
      const run = async (op) => {
        switch (op[0]) {
          case "value":
            return op[1];
          case "trace":
            trace.push(op[1]);
            return op[1];
          case "step":
            return ctx.step(op[1], () => run(op[2]));
          case "sleep":
            return ctx.sleep(op[1], op[2]);
          case "event": {
            const value = await ctx.waitForEvent(op[1], { timeoutMs: op[2] });
            return value === undefined ? "timed out" : value;
          }
          case "snooze":
            return ctx.snooze(op[1]);
          case "submit":
            return (await ctx.submit(type, { script: op[1] }, { key: op[2] })).id;
          case "children": {
            const children = await ctx.waitForChildren();
            const { total, completed, dead, cancelled } = children;
            return {
              total,
              completed,
              dead,
              cancelled,
              results: await collect(children.results()),
            };
          }
          case "results":
            return ctx.results();
          case "context": {
            const { attempt, maxAttempts, isLastAttempt } = ctx;
            const { metadata, concurrencyKey } = task;
            return { attempt, maxAttempts, isLastAttempt, metadata, concurrencyKey };
          }
          case "progress":
            return ctx.progress(op[1]);
          case "createdAt":
            return task.createdAt;
          case "hold":
            return new Promise((resolve) => held.push(() => resolve(null)));
          case "fail":
            return ctx.retryAfter(1, "failed on purpose");
          case "die":
            throw new NonRetryableError("died on purpose");
          case "once":
            return isFirstRun ? run(op[1]) : null;
          case "catch":
            return run(op[1]).catch(() => "caught");
          case "decline":
            throw Object.assign(new Error("declined"), { code: 402 });
          case "recover":
            return run(op[1]).catch(async (/** @type {Error & {code: number}} */ error) => {
              await run(op[2]);
              return error.code;
            });
          case "race":
            return Promise.race(op[1].map(run));
          case "parallel":
            return Promise.all(op[1].map(run));
        }
      };
      const values = [];
      for (const op of /** @type {{script: Script}} */ (task.data).script)
        values.push(await run(op));
      return values;
    },
  },
});
await worker.start();
const client = await connect({
  nodes,
  middleware: [
    (task, next) =>
      next({
        ...task,
        options: { ...task.options, metadata: task.options.metadata ?? { by: "middleware" } },
      }),
  ],
});

/** @type {Record<string, (first: never, second: never, third: never) => unknown>} */
const methods = {
  submit: async (script, options) => (await client.submit(type, { script }, options)).id,
  submitAtomic: async (/** @type {[script: unknown, options: object][]} */ items) => {
    const tasks = items.map(([script, options]) => ({ type, data: { script }, ...options }));
    const outcomes = await client.submitMany(tasks, { atomic: true });
    return outcomes.map(({ handle: { id, created } }) => ({ id, created }));
  },
  result: (id) => client.handle(type, id).result({ timeoutMs: 30_000 }),
  get: (id) => client.get(id),
  cancel: (id, options) => client.cancel(id, options),
  retry: (id, options) => client.retry(id, options),
  differs: async (script, options) => (await client.submit(type, { script }, options)).differs,
  find: async (filter) => (await client.find(filter)) ?? null,
  edit: (id, script, changes) =>
    client.edit(id, { data: { script }, .../** @type {object} */ (changes) }),
  delete: (id) => client.delete(id),
  bulk: (/** @type {"cancel" | "retry" | "delete"} */ action, filter) =>
    client[`${action}Many`](filter),
  list: (filter) => collect(client.list(filter)),
  sendEvent: (id, name, value) => client.sendEvent(id, name, value),
  steps: (id) => client.steps(id),
  watch: async (id, lastEventId) => {
    const changes = [];
    for await (const change of client.watch({ ids: [id], lastEventId })) {
      changes.push(change);
      if (change.status === "completed") break;
    }
    return changes;
  },
  queue: (/** @type {"get" | "pause" | "resume"} */ method, name) => client.queues[method](name),
  limit: (name, limits) => client.queues.limit(name, limits),
  schedule: (/** @type {"get" | "delete"} */ method, name) => client.schedules[method](name),
  putSchedule: (name, cron, script) =>
    client.schedules.put(name, { cron, task: { type, data: { script } } }),
  pause: () => worker.pause(),
  resume: () => worker.resume(),
  setConcurrency: (count) => worker.setConcurrency(count),
  held: () => held.length,
  release: () => held.splice(0).forEach((release) => release()),
  startFallback: (queue) =>
    createWorker({
      nodes,
      queues: [queue],
      handlers: { "*": (task) => [task.type, task.data] },
    }).start(),
  runSchedule: async (name) => (await client.schedules.run(name)).id,
  syncSchedules: (owner, /** @type {string[]} */ names, script) => {
    const once = { everyMs: 100, limit: 1, task: { type, data: { script } } };
    return client.schedules.sync(owner, Object.fromEntries(names.map((name) => [name, once])));
  },
  runs: (id) => runOutcomes.get(id) ?? [],
  trace: (id) => traces.get(id) ?? [],
};

for await (const line of createInterface(process.stdin)) {
  const [method, ...args] = /** @type {[string, never, never, never]} */ (JSON.parse(line));
  try {
    console.log(JSON.stringify({ value: await methods[method]?.(...args) }));
  } catch (error) {
    if (!(error instanceof TaskmeshError)) throw error;
    const { name, code, field, message } = error;
    console.log(JSON.stringify({ error: { name, code, field, message } }));
  }
}
process.exit();

/** @param {AsyncIterable<unknown>} items */
async function collect(items) {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}
