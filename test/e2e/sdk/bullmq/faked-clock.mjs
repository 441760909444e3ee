// Runs one delayed job after it has stopped the global timers and set the clock back, as a test framework does.
import timers from "node:timers";
import { Queue, setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";

const [name = "", options = ""] = process.argv.slice(2);
const neverFiringTimeout = () => timers.setTimeout(() => undefined, 2 ** 30).unref();
Object.assign(globalThis, { setTimeout: neverFiringTimeout });
const now = Date.now;
Date.now = () => now() - 3_600_000;

setDefaultBackendFactory(taskmeshBackend(JSON.parse(options)));
const queue = new Queue(name, { connection: {} });
const late = await queue.add("late", {}, { delay: 1_800_000 });
await queue.add("soon", {}, { delay: 100 });
const worker = new Worker(name, () => Promise.resolve(), { connection: {} });
const first = await new Promise((resolve) => worker.once("completed", resolve));
console.log(first.name, await late.getState());
await Promise.all([worker.close(), queue.close()]);
