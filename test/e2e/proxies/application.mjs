// An application on default settings, for the proxy tests. It speaks the protocol of ../conformance/driver.ts.
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { connect, TaskmeshError } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

/** @typedef {{ runMs?: number, stepBytes?: number, resultBytes?: number }} Work */

const [nodes = "", type = ""] = process.argv.slice(2);
/** @type {number[]} When each handler was aborted, in milliseconds since the epoch. */
const aborts = [];

const worker = createWorker({
  nodes,
  handlers: {
    [type]: async (task, ctx) => {
      const { runMs = 0, stepBytes, resultBytes = 0 } = /** @type {Work} */ (task.data);
      ctx.signal.addEventListener("abort", () => aborts.push(Date.now()));
      if (stepBytes !== undefined) await ctx.step("large", () => "s".repeat(stepBytes));
      await setTimeout(runMs, undefined, { signal: ctx.signal });
      return "r".repeat(resultBytes);
    },
  },
});
await worker.start();
const client = await connect({ nodes });

/** @type {Record<string, (first: never, second: never, third: never) => unknown>} */
const methods = {
  /** Submits `count` tasks in one call, and returns their IDs. */
  submit: async (
    /** @type {Work} */ work,
    /** @type {number} */ count,
    /** @type {number} */ bytes,
  ) => {
    const data = { ...work, padding: "d".repeat(bytes) };
    const options = { maxAttempts: 1 };
    if (count === 1) return [(await client.submit(type, data, options)).id];
    const items = Array.from({ length: count }, () => ({ type, data, ...options }));
    return (await client.submitMany(items)).map(({ handle, error }) => {
      if (handle === undefined) throw error;
      return handle.id;
    });
  },
  /** Waits for the task, and returns the length of its result. */
  result: async (id) => String(await client.handle(type, id).result({ timeoutMs: 60_000 })).length,
  aborts: () => aborts,
};

for await (const line of createInterface(process.stdin)) {
  const [method, ...args] = /** @type {[string, never, never, never]} */ (JSON.parse(line));
  try {
    console.log(JSON.stringify({ value: await methods[method]?.(...args) }));
  } catch (error) {
    if (!(error instanceof TaskmeshError)) throw error;
    const { name, code, message } = error;
    console.log(JSON.stringify({ error: { name, code, message } }));
  }
}
