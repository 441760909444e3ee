// A producer and a worker for any build of the SDK. It prints each acknowledged task, and checks
// every result, until standard input closes. Its argument is the task type.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

/** Each task runs until the next is submitted, so one is always in flight. */
const INTERVAL_MS = 600;
const [type = ""] = process.argv.slice(2);
const nodes = String(process.env["TASKMESH_NODES"]).split(",");
const worker = createWorker({
  nodes,
  handlers: {
    [type]: async ({ data }, ctx) => {
      const double = () => sleep(INTERVAL_MS, Number(data) * 2);
      const result = await ctx.step("multiply", double);
      // Suspends the task, so that a replay reads the step.
      await ctx.sleep("pause", 100);
      return result;
    },
  },
});
await worker.start();
const mesh = await connect({ nodes });

/** @type {{ result(): Promise<unknown> }[]} */
const handles = [];
process.stdin.resume();
while (!process.stdin.readableEnded) {
  const handle = await mesh.submit(type, handles.length);
  handles.push(handle);
  console.log(handle.id);
  await sleep(INTERVAL_MS);
}
for (const [number, handle] of handles.entries()) assert.equal(await handle.result(), number * 2);
await worker.stop();
await mesh.close();
