// `taskmesh status`: shows health, workers and queues, once or continuously.
import { setTimeout as sleep } from "node:timers/promises";
import type { Command } from "commander";
import type { WorkerJson, WorkersJson } from "../../../contract/resources/cluster.js";
import type { HealthReport } from "../../../contract/resources/overview.js";
import { type GatewayClient, objectOf, objectsOf, textOf } from "../../connect/gateway-client.js";
import { askGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { ExitError, exitLineOf } from "../../exit.js";
import { pairs, print, printError, printJson, status } from "../../terminal/output.js";
import { table, type Column } from "../../terminal/table.js";

interface StatusOptions extends ClientOptions {
  readonly watch?: boolean;
}

const WATCH_INTERVAL_MS = 1_000;

export function statusCommand(): Command {
  return clientCommand("status", "show health, leader, workers and queues")
    .option(
      "--watch",
      "show live status until q or Ctrl+C; with --json, print one object per second",
    )
    .action((options: StatusOptions) => (options.watch === true ? watch(options) : once(options)));
}

async function once(options: StatusOptions): Promise<void> {
  const seen = await look(gatewayOf(options));
  if (options.json === true) printJson(seen);
  else for (const line of statusLines(seen)) print(line);
  if (seen.health.status === "unhealthy") throw new ExitError("the mesh is unhealthy");
}

async function watch(options: StatusOptions): Promise<void> {
  const gateway = gatewayOf(options);
  if (options.json === true) return tellEverySecond(gateway);
  // Imported lazily because only `--watch` needs it.
  const { watchMesh } = await import("../../watch/watch.js");
  return watchMesh(gateway);
}

// Reports errors and continues, because outages are what the user is watching for.
async function tellEverySecond(gateway: GatewayClient): Promise<never> {
  for (;;) {
    try {
      print(JSON.stringify(await look(gateway)));
    } catch (error) {
      const line = exitLineOf(error);
      if (line === undefined) throw error;
      printError(line);
    }
    await sleep(WATCH_INTERVAL_MS);
  }
}

interface Seen {
  readonly health: HealthReport;
  readonly workers: readonly WorkerJson[];
}

async function look(gateway: GatewayClient): Promise<Seen> {
  const health = await askGateway<HealthReport>(gateway, "/health", { accept: [503] });
  const workers = await askGateway<WorkersJson>(gateway, "/workers")
    .then((answer) => objectsOf(answer.workers))
    .catch((error: unknown) => {
      // Listing workers fails without a leader. The health report shows the cause.
      if (exitLineOf(error) === undefined) throw error;
      return [];
    });
  return { health, workers };
}

function statusLines(seen: Seen): string[] {
  const { health, workers } = seen;
  const { queues: queuesOfHealth, ...counts } = health.queues ?? {};
  const rows = Object.entries({ ...health, queues: undefined, tasks: counts })
    .map(
      ([name, value]) => [name, name === "status" ? status(textOf(value)) : plain(value)] as const,
    )
    .filter(([, text]) => text !== "");
  const lines = pairs(rows);
  if (workers.length > 0) lines.push("", ...workerTable(workers));
  const queues = objectsOf(queuesOfHealth);
  if (queues.length > 0) lines.push("", ...queueTable(queues));
  return lines;
}

function queueTable(queues: NonNullable<HealthReport["queues"]>["queues"]): string[] {
  const rows = queues.map((queue) => [
    textOf(queue.name),
    textOf(queue.pending),
    queue.paused ? "paused" : "open",
  ]);
  return table(["QUEUE", "PENDING", "STATE"], rows);
}

// {"pending": 3, "running": 1} → "pending 3   running 1"
function plain(value: unknown): string {
  if (Array.isArray(value)) return value.map(textOf).join("; ");
  const entries = Object.entries(objectOf(value)).filter(([, part]) => textOf(part) !== "");
  if (entries.length === 0) return typeof value === "object" ? "" : textOf(value);
  return entries.map(([name, part]) => `${name} ${textOf(part)}`).join("   ");
}

// `taskmesh workers`: lists the nodes that run tasks.

const COLUMNS: readonly (string | Column)[] = [
  { title: "ID", min: 6 },
  { title: "ADDRESS", min: 15 },
  "ROLE",
  "STATE",
  { title: "RUNNING", narrow: { title: "RUN" } },
  { title: "COMPLETED", narrow: { title: "DONE" } },
  "FAILED",
  { title: "LABELS", min: 6, isOptional: true },
  { title: "HOST", min: 6, isOptional: true },
  { title: "PID", isOptional: true },
];

export function workersCommand(): Command {
  return clientCommand("workers", "list the nodes and what they run").action(
    async (options: ClientOptions) => {
      const answer = await askGateway<WorkersJson>(gatewayOf(options), "/workers");
      if (options.json === true) printJson(answer);
      else for (const line of workerTable(objectsOf(answer.workers))) print(line);
    },
  );
}

export function workerTable(workers: readonly WorkerJson[]): string[] {
  const rows = workers.map((worker) => [
    textOf(worker.id),
    textOf(worker.address),
    status(textOf(worker.role)),
    status(worker.paused && worker.state === "active" ? "paused" : textOf(worker.state)),
    `${textOf(worker.running)}/${known(worker.concurrency)}`,
    textOf(worker.completed),
    textOf(worker.failed),
    Array.isArray(worker.labels) ? worker.labels.map(textOf).join(",") : "",
    textOf(worker.host),
    known(worker.pid),
  ]);
  return table(COLUMNS, rows);
}

/** The leader knows neither the slots nor the PID of a node that has been silent since before the election. */
const known = (figure: unknown): string => (figure === 0 ? "?" : textOf(figure));
