// Uses every part of the SDK with the options in its argument, and prints the results and all that it can inspect.
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";
import { Queue, QueueEvents, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const { connection, name } = JSON.parse(process.argv[2] ?? "");
const worker = createWorker({ ...connection, handlers: { [name]: () => "native" } });
await worker.start();
const client = await connect(connection);
const handle = await client.submit(name, {});
const native = await handle.result();

const factory = taskmeshBackend(connection);
setDefaultBackendFactory(factory);
const options = { connection: {} };
const [queue, events] = [new Queue(name, options), new QueueEvents(name, options)];
const processor = fileURLToPath(new URL("processor.cjs", import.meta.url));
// The sandbox must get the options from its worker.
const bullWorker = new Worker(name, processor, { ...options, workerForkOptions: { env: {} } });
await events.waitUntilReady();
const job = await queue.add("count", {});
const activeInSandbox = await job.waitUntilFinished(events);

const objects = [client, handle, worker, factory, queue, events, bullWorker, bullWorker.opts, job];
const inspected = objects.map((object) => inspect(object, { depth: null, showHidden: true }));
const serialized = objects.map((object) => {
  const seen = new Set();
  return JSON.stringify(object, (_key, value) => {
    if (typeof value !== "object") return typeof value === "bigint" ? undefined : value;
    return seen.has(value) ? undefined : (seen.add(value), value);
  });
});
await Promise.all([worker.stop(), client.close(), bullWorker.close(), events.close()]);
await queue.close();
console.log(JSON.stringify({ native, activeInSandbox, inspected, serialized }));
