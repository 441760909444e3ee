// Another process of a BullMQ application. It performs the requests that `Remote` in backends.ts sends.
import { subscribe } from "node:diagnostics_channel";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, setDefaultBackendFactory, Worker } from "bullmq";

const { connection, mesh, sdk } = JSON.parse(process.argv[2] ?? "");
if (mesh !== undefined) {
  setDefaultBackendFactory((await import(sdk)).taskmeshBackend(mesh));
}

/** @type {import("node:net").Socket[]} */
const sockets = [];
subscribe("net.client.socket", (/** @type {any} */ { socket }) => sockets.push(socket));
/** @type {Map<string, any>} */
const objects = new Map();
/** @type {Map<string, unknown[]>} */
const records = new Map();

/**
 * @template {import("node:events").EventEmitter} T
 * @param {string} key
 * @param {() => T} create
 * @returns {T}
 */
function open(key, create) {
  if (!objects.has(key)) objects.set(key, create().on("error", Boolean));
  return objects.get(key);
}

/** @type {Record<string, (name: string, options: any, ...args: any[]) => unknown>} */
const requests = {
  call(name, options, method, ...args) {
    const queue = open(`queue ${name}`, () => new Queue(name, options));
    return Reflect.apply(Reflect.get(queue, method), queue, args);
  },

  /** Records every event. */
  listen(name, options) {
    const events = open(`events ${name}`, () => new QueueEvents(name, options));
    /** @type {unknown[]} */
    const seen = [];
    records.set(name, seen);
    const emit = (/** @type {string} */ event, /** @type {unknown} */ payload) =>
      event !== "error" && !event.includes(":") && seen.push([event, payload]);
    Object.assign(events, { emit });
    return events.waitUntilReady();
  },

  /** Records the name of every job that starts. */
  work(name, options, durationMs) {
    /** @type {unknown[]} */
    const started = [];
    records.set(name, started);
    const run = (/** @type {{name: string}} */ job) => sleep(durationMs, started.push(job.name));
    return open(`worker ${name}`, () => new Worker(name, run, options)).waitUntilReady();
  },

  recorded: (name) => records.get(name),

  openSockets: () => sockets.filter((socket) => !socket.destroyed).length,

  bytesRead: () => sockets.reduce((sum, socket) => sum + socket.bytesRead, 0),

  /** Adds batches of `size` jobs until the process is killed. Responds after the first batch. */
  async produce(name, options, call, size) {
    const [queue, flows] = [new Queue(name, options), new FlowProducer(options)];
    const add = (/** @type {number} */ batch) => {
      const job = { name: `batch${batch}`, queueName: name, data: {} };
      const jobs = Array.from({ length: size }, () => job);
      return call === "flow" ? flows.add({ ...job, children: jobs.slice(1) }) : queue.addBulk(jobs);
    };
    await add(0);
    void (async () => {
      for (let batch = 1; ; batch += 1) await add(batch);
    })();
  },

  async close() {
    await Promise.all([...objects.values()].map((object) => object.close()));
    objects.clear();
    records.clear();
  },
};

process.on("disconnect", () => process.exit());
process.on("message", (/** @type {any} */ [id, request, name, options, ...args]) => {
  new Promise((resolve) =>
    resolve(requests[request]?.(name, { ...options, connection }, ...args)),
  ).then(
    (value) => process.send?.({ id, value }),
    (error) => process.send?.({ id, error: error.message }),
  );
});
