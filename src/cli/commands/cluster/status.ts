// `taskmesh status`: shows health, workers and queues, once or continuously.
import { setTimeout as sleep } from "node:timers/promises";
import { type Command, Option } from "commander";
import type {
  AttentionJson,
  QueueSummaryJson,
  WorkProblemJson,
} from "../../../contract/resources/attention.js";
import type {
  DepartedWorkerJson,
  WorkerJson,
  WorkersJson,
} from "../../../contract/resources/cluster.js";
import { DEPARTURE_TEXTS, type HealthReport } from "../../../contract/resources/overview.js";
import {
  type GatewayClient,
  objectOf,
  objectsOf,
  textOf,
} from "../../../tooling/gateway-client.js";
import {
  callGateway,
  clientCommand,
  type ClientOptions,
  configOf,
  durationParser,
  gatewayOf,
} from "../../context.js";
import { ExitError, exitLineOf, usageError } from "../../../tooling/exit.js";
import {
  printOutput,
  formatPairs,
  print,
  printError,
  paintStatus,
  truncate,
} from "../../terminal/output.js";
import { relativeTime, table, type Column } from "../../terminal/table.js";
import { formatDuration, shellWord } from "../../../tooling/format.js";
import { waitUntilReady } from "./wait-ready.js";
import { limitPerKind } from "../../../contract/presentation.js";

interface StatusOptions extends ClientOptions {
  readonly watch?: boolean;
  readonly waitReady?: boolean;
  readonly timeout?: number;
}

const WATCH_INTERVAL_MS = 1_000;
const READY_TIMEOUT_MS = 600_000;

export function statusCommand(): Command {
  return clientCommand("status", "show health, leader, workers and queues")
    .option(
      "--watch",
      "show live status until q or Ctrl+C; with --json, print one object per second",
    )
    .addOption(
      new Option("--wait-ready", "first wait until every machine is fully back").conflicts("watch"),
    )
    .option(
      "--timeout <duration>",
      "how long --wait-ready waits before it fails (default: 10m)",
      durationParser("--timeout"),
    )
    .action((options: StatusOptions) =>
      options.watch === true ? watch(options) : showOnce(options),
    );
}

async function showOnce(options: StatusOptions): Promise<void> {
  const { waitReady = false, timeout } = options;
  if (timeout !== undefined && !waitReady) throw usageError("--timeout requires --wait-ready");
  const gateway = gatewayOf(options);
  if (waitReady) await waitUntilReady(gateway, timeout ?? READY_TIMEOUT_MS, configOf(options));
  const meshStatus = await fetchStatus(gateway);
  printOutput(options, meshStatus, () => statusLines(meshStatus));
  if (meshStatus.health.status === "unhealthy") throw new ExitError("the mesh is unhealthy");
}

async function watch(options: StatusOptions): Promise<void> {
  const gateway = gatewayOf(options);
  if (options.json === true) return printEverySecond(gateway);
  // Imported lazily because only `--watch` needs it.
  const { watchMesh } = await import("../../watch/watch.js");
  return watchMesh(gateway);
}

// Reports errors and continues, because outages are what the user is watching for.
async function printEverySecond(gateway: GatewayClient): Promise<never> {
  for (;;) {
    try {
      print(JSON.stringify(await fetchStatus(gateway)));
    } catch (error) {
      const line = exitLineOf(error);
      if (line === undefined) throw error;
      printError(line);
    }
    await sleep(WATCH_INTERVAL_MS);
  }
}

interface MeshStatus {
  readonly health: HealthReport;
  readonly workers: readonly WorkerJson[];
}

async function fetchStatus(gateway: GatewayClient): Promise<MeshStatus> {
  const health = await callGateway<HealthReport>(gateway, "/health", { accept: [503] });
  const workers = await callGateway<WorkersJson>(gateway, "/workers")
    .then((response) => objectsOf(response.workers))
    .catch((error: unknown) => {
      // Listing workers fails without a leader. The health report shows the cause.
      if (exitLineOf(error) === undefined) throw error;
      return [];
    });
  return { health, workers };
}

function statusLines(meshStatus: MeshStatus): string[] {
  const {
    health: { faultTolerance, readiness, advice, ...health },
    workers,
  } = meshStatus;
  const { queues: queueRows, ...counts } = health.queues ?? {};
  const rows = Object.entries({ ...health, findings: undefined, queues: undefined, tasks: counts })
    .flatMap(([name, value]): [string, string][] => {
      if (Array.isArray(value)) return value.map((one, at) => [at === 0 ? name : "", textOf(one)]);
      return [[name, name === "status" ? paintStatus(textOf(value)) : formatValue(value)]];
    })
    .filter(([, text]) => text !== "");
  const lines = formatPairs(rows);
  const { survivesMachineLoss, reasons } = faultTolerance;
  lines.push("", `survives the loss of a machine: ${textOf(survivesMachineLoss)}`);
  lines.push(...reasons.map((reason) => `  ${textOf(reason)}`));
  lines.push(`every machine is ready: ${readiness.ready ? "yes" : "no"}`);
  const unlisted = readiness.reasons.filter(
    (reason) => !health.reasons.some((shown) => shown.endsWith(reason)),
  );
  lines.push(...unlisted.map((reason) => `  ${textOf(reason)}`));
  if (advice.length > 0) lines.push("", "advice:", ...advice.map((line) => `  ${textOf(line)}`));
  if (workers.length > 0) lines.push("", ...workerTable(workers));
  const queues = objectsOf(queueRows);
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
function formatValue(value: unknown): string {
  const entries = Object.entries(objectOf(value)).filter(([, part]) => textOf(part) !== "");
  if (entries.length === 0) return typeof value === "object" ? "" : textOf(value);
  return entries.map(([name, part]) => `${name} ${textOf(part)}`).join("   ");
}

// `taskmesh workers`: lists the nodes that run tasks.

const COLUMNS: readonly (string | Column)[] = [
  { title: "ID", minWidth: 6 },
  { title: "ADDRESS", minWidth: 15 },
  "ROLE",
  "STATE",
  { title: "RUNNING", narrow: { title: "RUN" } },
  { title: "COMPLETED", narrow: { title: "DONE" } },
  "FAILED",
  { title: "LABELS", minWidth: 6, isOptional: true },
  { title: "HOST", minWidth: 6, isOptional: true },
  { title: "PID", isOptional: true },
];

export function workersCommand(): Command {
  return clientCommand("workers", "list the workers, and those that left in the last day").action(
    async (options: ClientOptions) => {
      const response = await callGateway<WorkersJson>(gatewayOf(options), "/workers");
      printOutput(options, response, () => [
        ...workerTable(objectsOf(response.workers)),
        ...departureLines(objectsOf(response.departed)),
      ]);
    },
  );
}

const MAX_LISTED_DEPARTURES = 20;

function departureLines(departed: readonly DepartedWorkerJson[]): string[] {
  if (departed.length === 0) return [];
  const rows = departed
    .slice(0, MAX_LISTED_DEPARTURES)
    .map(({ id, leftAt, departure, types, host, pid }) =>
      [
        id,
        `${relativeTime(leftAt)} ago`,
        DEPARTURE_TEXTS[departure],
        truncate(types.join(), 40),
        host,
        pid,
      ].map(textOf),
    );
  const columns = [
    "DEPARTED",
    "LEFT",
    "HOW",
    { title: "TYPES", minWidth: 6 },
    ...COLUMNS.slice(-2),
  ];
  const more = departed.length - rows.length;
  return ["", ...table(columns, rows), ...(more > 0 ? [`and ${more} more; --json lists all`] : [])];
}

export function workerTable(workers: readonly WorkerJson[]): string[] {
  const rows = workers.map((worker) => [
    textOf(worker.id),
    textOf(worker.address),
    paintStatus(textOf(worker.role)),
    paintStatus(worker.paused && worker.state === "active" ? "paused" : textOf(worker.state)),
    `${textOf(worker.running)}/${orUnknown(worker.concurrency)}`,
    textOf(worker.completed),
    textOf(worker.failed),
    Array.isArray(worker.labels) ? worker.labels.map(textOf).join(",") : "",
    textOf(worker.host),
    orUnknown(worker.pid),
  ]);
  return table(COLUMNS, rows);
}

/** The leader knows neither the slots nor the PID of a node that has been silent since before the election. */
const orUnknown = (value: unknown): string => (value === 0 ? "?" : textOf(value));

// `taskmesh attention`: lists the problems with the work, and summarizes each queue.

export function attentionCommand(): Command {
  return clientCommand(
    "attention",
    "show what needs attention, and how each queue is doing",
  ).action(async (options: ClientOptions) => {
    const response = await callGateway<AttentionJson>(gatewayOf(options), "/attention");
    printOutput(options, response, () => attentionLines(response));
  });
}

const SHOWN_PER_KIND = 5;

function attentionLines({ problems, omitted, partial, queues }: AttentionJson): string[] {
  const shown = limitPerKind(objectsOf(problems), SHOWN_PER_KIND);
  const hidden = objectsOf(problems).length - shown.length;
  const lines = formatPairs(shown.flatMap(problemRows));
  if (lines.length === 0) lines.push("nothing needs attention");
  if (hidden > 0) lines.push(`and ${hidden} more: see --json`);
  if (omitted > 0) lines.push(`${omitted} further problems are not listed`);
  if (partial) lines.push("only the newest dead tasks were examined");
  const rows = objectsOf(queues).map(summaryRow);
  const columns = ["PENDING", "OLDEST", "RUNNING", "WORKERS", "DONE/S", "FAILING", "DRAINS IN"];
  return rows.length === 0
    ? lines
    : [...lines, "", ...table([{ title: "QUEUE", minWidth: 8 }, ...columns], rows)];
}

/** The problem, and the command that shows its cause. */
function problemRows({
  kind,
  message,
  since,
  taskId,
  schedule,
  filter,
}: WorkProblemJson): [string, string][] {
  const flags = Object.entries(filter).map(
    ([name, value]) => `--${name.replace(/[A-Z]/g, "-$&").toLowerCase()} ${shellWord(value)}`,
  );
  let command = `tasks ${flags.sort().join(" ")}`;
  if (kind === "overdue-backup") command = "status";
  else if (schedule !== null) command = `schedule ${schedule}`;
  else if (taskId !== null)
    command = kind === "stuck-flow" ? `tasks --parent ${taskId} --status dead` : `task ${taskId}`;
  return [
    [textOf(kind), textOf(since === null ? message : `${message} (for ${relativeTime(since)})`)],
    ["", textOf(`see: taskmesh ${command}`)],
  ];
}

function summaryRow(queue: QueueSummaryJson): string[] {
  const { name, pending, running, workers, failureRate, drainMs } = queue;
  const drain = drainMs === null ? "not draining" : formatDuration(drainMs);
  return [
    name,
    pending,
    pending === 0 ? "" : formatDuration(queue.oldestWaitingMs),
    running,
    workers,
    Number(queue.completedPerSecond.toPrecision(2)),
    failureRate === null ? "" : `${Math.round(failureRate * 100)}%`,
    queue.paused ? "paused" : pending === 0 ? "" : drain,
  ].map(textOf);
}
