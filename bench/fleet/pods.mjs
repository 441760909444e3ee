// Runs BullMQ workers that each have their own connections, as if each were a process: SETTINGS
// Each input line is a request, and each output line its response.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

/** @type {import("./pods.js").PodSettings} */
const { checkout, queue, ...connection } = JSON.parse(process.argv[2] ?? "");
/** @type {typeof import("bullmq")} */
const { Queue, Worker } = createRequire(`${checkout}/`)("bullmq");
/** @type {typeof import("taskmesh/bullmq")} */
const { taskmeshBackend } = await import(
  pathToFileURL(`${checkout}/dist/sdk/bullmq/index.js`).href
);

/** @type {{ close(): Promise<void> }[]} */
const workers = [];
/** @type {import("./pods.js").Journal} */
const journal = { starts: [], completed: [], errors: [] };
/** @type {{ add(name: string, data: object): Promise<unknown> } | undefined} */
let producer;

async function startWorker() {
  const worker = new Worker(
    queue,
    /** @param {import("bullmq").Job<import("./pods.js").JobData>} job */
    ({ data }) => {
      journal.starts.push({ ...data, startedAtMs: Date.now() });
      return sleep(data.durationMs);
    },
    { connection: {} },
    taskmeshBackend(connection),
  );
  worker.on("completed", ({ data }) => journal.completed.push(data.number));
  worker.on("error", ({ message }) => journal.errors.push(message));
  workers.push(worker);
  await worker.waitUntilReady();
}

/** @param {import("./pods.js").PodRequest} request */
async function handle(request) {
  switch (request.kind) {
    case "start":
      await Promise.all(Array.from({ length: request.count }, () => startWorker()));
      return {};
    case "replace":
      // As in a rolling deploy, the old workers finish their jobs while the next ones start.
      for (const old of workers.splice(0, request.count)) void old.close();
      return handle({ kind: "start", count: request.count });
    case "add":
      producer ??= new Queue(
        queue,
        { connection: {} },
        taskmeshBackend({ ...connection, timeoutMs: 60_000 }),
      );
      void producer.add("job", request.data).catch(({ message }) => journal.errors.push(message));
      return {};
    case "journal":
      return journal;
  }
}

for await (const line of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify(await handle(JSON.parse(line)))}\n`);
process.exit();
