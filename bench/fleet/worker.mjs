// A worker process whose jobs never finish: SETTINGS
// It responds to each input line with the number of jobs that it has started.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

/** @type {import("./worker-processes.js").WorkerSettings} */
const {
  checkout,
  kind,
  queues,
  nodes,
  redisPort,
  skipLockRenewal = false,
} = JSON.parse(process.argv[2] ?? "");
let started = 0;

function runForever() {
  started += 1;
  return new Promise(() => undefined);
}

/** @param {string} name */
function importSdk(name) {
  return import(pathToFileURL(`${checkout}/dist/sdk/${name}/index.js`).href);
}

if (kind === "native") {
  /** @type {typeof import("taskmesh/worker")} */
  const { createWorker } = await importSdk("worker");
  const concurrency = { queues: Object.fromEntries(queues.map((name) => [name, 2])) };
  await createWorker({ nodes, concurrency, handlers: { forever: runForever } }).start();
} else {
  /** @type {typeof import("bullmq")} */
  const { setDefaultBackendFactory, Worker } = createRequire(`${checkout}/`)("bullmq");
  if (redisPort === undefined) {
    /** @type {typeof import("taskmesh/bullmq")} */
    const { taskmeshBackend } = await importSdk("bullmq");
    setDefaultBackendFactory(taskmeshBackend({ nodes }));
  }
  const connection = redisPort === undefined ? {} : { host: "127.0.0.1", port: redisPort };
  const workers = queues.map(
    (name) => new Worker(name, runForever, { connection, concurrency: 2, skipLockRenewal }),
  );
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
}

for await (const _ of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify({ started })}\n`);
process.exit();
