// A producer and a worker written against the released SDK. It prints each acknowledged task, and
// checks every result, until standard input closes.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const nodes = String(process.env["TASKMESH_NODES"]).split(",");
const worker = createWorker({
  nodes,
  handlers: { double: ({ data }) => sleep(50, Number(data) * 2) },
});
await worker.start();
const mesh = await connect({ nodes });

/** @type {{ result(): Promise<unknown> }[]} */
const handles = [];
process.stdin.resume();
while (!process.stdin.readableEnded) {
  const handle = await mesh.submit("double", handles.length);
  handles.push(handle);
  console.log(handle.id);
  await sleep(50);
}
for (const [number, handle] of handles.entries()) assert.equal(await handle.result(), number * 2);
await worker.stop();
await mesh.close();
