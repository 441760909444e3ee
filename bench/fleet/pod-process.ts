// Runs many workers in one thread, each with its own four connections, as if each were a process: SETTINGS
// Each input line is a request, and each output line its response.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "../../src/sdk/client/connect.js";
import { loadCredentials } from "../../src/sdk/client/credentials.js";
import { HandlerRunner } from "../../src/sdk/worker/handler-runner.js";
import type { ToApplication } from "../../src/sdk/worker/messages.js";
import { MeshWorker } from "../../src/sdk/worker/thread/mesh-worker.js";
import type { TaskHandler } from "../../src/worker/attempts/handler.js";
import { SharedCell } from "../../src/worker/protocol/shared-cell.js";
import { WatchedAttempts } from "../../src/worker/protocol/watched-attempts.js";
import type { JobData, Journal, PodRequest, PodSettings } from "./pods.js";

const TYPE = "job";
const CAPACITY = { slots: 4, isPaused: false };
const TIMEOUT_MS = 60_000;

const { queue, nodes, ...credentials } = JSON.parse(process.argv[2] ?? "") as PodSettings;
const { channel } = await loadCredentials(credentials);
const records = () => nodes.map((address) => ({ id: address, address }));
const mesh = { directory: { records, formation: undefined }, channel };
const client = createClient({ nodes, ...credentials, timeoutMs: TIMEOUT_MS });
const workers: MeshWorker[] = [];
const journal: Journal = { starts: [], completed: [], warnings: 0 };

const runJob: TaskHandler = async (task) => {
  const data = task.data as JobData;
  journal.starts.push({ ...data, startedAtMs: Date.now() });
  await sleep(data.durationMs);
  journal.completed.push(data.number);
};

/** Connects the two halves of the SDK's worker directly, without a thread. Resolves once it has attached. */
function startWorker(): Promise<void> {
  return new Promise((resolve, reject) => {
    const receive = (message: ToApplication): void => {
      if (message.kind === "ping") application.handle({ kind: "pong" });
      else if (message.kind === "attached") resolve();
      else if (message.kind === "refused") reject(new Error(message.message));
      else if (message.kind === "said") journal.warnings += Number(message.line.level === "warn");
      else if (message.kind !== "stopped") runner.handleCommand(message);
    };
    const cell = new SharedCell();
    const application = new WatchedAttempts<ToApplication>((batch) => batch.forEach(receive), cell);
    const runner = new HandlerRunner({
      ...CAPACITY,
      handlers: new Map([[TYPE, runJob]]),
      middleware: [],
      cell,
      send: (batch) => {
        for (const event of batch)
          if (event.kind !== "capacity" && event.kind !== "stop") application.handle(event);
      },
    });
    const setting = {
      ...CAPACITY,
      ...{ name: "pod", types: [TYPE], queues: [queue], labels: [], leaseMs: undefined },
      ...{ fastTakeover: true, prefetch: true, cell: cell.buffer },
    };
    const worker = new MeshWorker({ mesh, setting, application });
    workers.push(worker);
    worker.start();
  });
}

async function handle(request: PodRequest): Promise<object> {
  switch (request.kind) {
    case "start":
      await Promise.all(Array.from({ length: request.count }, startWorker));
      return {};
    case "replace":
      // As in a rolling deploy, the old workers finish their jobs while the next ones start.
      for (const old of workers.splice(0, request.count)) void old.stop(TIMEOUT_MS);
      // It does not wait for the mesh, so a slow node gets no relief.
      void handle({ kind: "start", count: request.count });
      return {};
    case "add":
      // A job that cannot be added ends the process, and with it the benchmark.
      void client.submit(TYPE, request.data, { queue });
      return {};
    case "journal":
      return journal;
  }
}

for await (const line of createInterface(process.stdin))
  process.stdout.write(`${JSON.stringify(await handle(JSON.parse(line) as PodRequest))}\n`);
process.exit();
