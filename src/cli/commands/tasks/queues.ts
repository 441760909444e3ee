// `taskmesh queues` and `taskmesh queue`: show and change the counts and settings of named queues.
import { Argument, type Command } from "commander";
import { QUEUE_LIMITS } from "../../../contract/input/request-limits.js";
import { retentionText } from "../../../contract/option-text.js";
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { QueuePage } from "../../../contract/resources/responses.js";
import {
  callGateway,
  clientCommand,
  type ClientOptions,
  gatewayOf,
  printPage,
  type PageOptions,
} from "../../context.js";
import { usageError } from "../../../tooling/exit.js";
import { type GatewayClient, queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import { printOutput } from "../../terminal/output.js";
import { type Column, table } from "../../terminal/table.js";
import { formatExactDuration } from "../../../contract/input/duration.js";
import {
  changeOf,
  hasChanges,
  LIMIT_OF_OPTION,
  type LimitOptions,
  type Rate,
  rateParser,
  rateText,
  withBurst,
} from "./limit-options.js";

interface QueueOptions extends ClientOptions, LimitOptions {
  readonly keyConcurrency?: number;
  readonly keyRate?: Rate;
  readonly keyBurst?: number;
  readonly keyOrdered?: boolean;
  readonly clearKeyLimits?: boolean;
  readonly keepCompleted?: number;
  readonly keepDead?: number;
  readonly keepCompletedCount?: number;
  readonly keepDeadCount?: number;
  readonly clearRetention?: boolean;
  readonly workerWait?: number;
}

const ACTIONS = ["show", "pause", "resume", "update", "set", "remove"] as const;
type Action = (typeof ACTIONS)[number];
const COLUMNS: readonly (string | Column)[] = [
  { title: "QUEUE", minWidth: 7 },
  "STATE",
  { title: "SCHEDULED", narrow: { title: "SCHED" } },
  { title: "PENDING", narrow: { title: "PEND" } },
  { title: "RUNNING", narrow: { title: "RUN" } },
  { title: "COMPLETED", narrow: { title: "DONE" } },
  "DEAD",
  { title: "CANCELLED", narrow: { title: "CANC" } },
  { title: "CONCURRENCY", narrow: { title: "LIMIT" } },
  "RATE",
  { title: "WEIGHT", isOptional: true },
];

export function queuesCommand(): Command {
  return clientCommand("queues", "list the queues by name, with their tasks and limits")
    .integer("--limit <count>", "queues to list", 1, 1_000)
    .option("--cursor <cursor>", "continue from a previous page")
    .action(list);
}

export function queueCommand(): Command {
  return clientCommand("queue", "show, pause, resume or remove a queue, or change its limits")
    .addArgument(new Argument("<action>", "action to perform").choices(ACTIONS))
    .argument("<queue>", "queue name")
    .integer("--concurrency <count>", "maximum concurrent tasks across the mesh", 1, 1_000_000)
    .option(
      "--rate <count/time>",
      "rate limit on task starts, such as 10/s or 100/min",
      rateParser("--rate"),
    )
    .integer(
      "--burst <count>",
      "with --rate: maximum burst of starts after an idle period",
      1,
      1_000_000,
    )
    .integer("--weight <weight>", "weight relative to other queues", 1, 1_000)
    .integer(
      "--key-concurrency <count>",
      "maximum concurrent tasks per concurrency key",
      1,
      1_000_000,
    )
    .option("--key-rate <count/time>", "rate limit per key", rateParser("--key-rate"))
    .integer("--key-burst <count>", "with --key-rate: maximum burst per key", 1, 1_000_000)
    .option("--key-ordered", "run each key's tasks one at a time, in submission order")
    .option("--clear-key-limits", "remove the per-key limits")
    .duration("--keep-completed <time>", "how long to keep completed tasks")
    .duration("--keep-dead <time>", "how long to keep dead and cancelled tasks")
    .integer(
      "--keep-completed-count <count>",
      "maximum number of completed tasks to keep",
      0,
      QUEUE_LIMITS.retainedTasks,
    )
    .integer(
      "--keep-dead-count <count>",
      "maximum number of dead tasks to keep, and of cancelled tasks",
      0,
      QUEUE_LIMITS.retainedTasks,
    )
    .option("--clear-retention", "remove the queue's retention")
    .duration(
      "--worker-wait <time>",
      "how long due tasks may have no worker before that is reported (default: 1m)",
    )
    .choice("--clear <limits...>", "remove these limits", Object.keys(LIMIT_OF_OPTION))
    .addHelpText(
      "after",
      "\nset and update are the same: they change the limits that you specify, and keep\nthe others. The --keep options apply to tasks that are submitted later.\nOnly a queue without tasks and schedules can be removed.",
    )
    .action(queue);
}

async function list(options: PageOptions): Promise<void> {
  const { limit, cursor } = options;
  const response = await callGateway<QueuePage>(
    gatewayOf(options),
    `/queues${queryStringOf({ limit, cursor })}`,
  );
  printPage(options, response, response.queues, "no queues", queueTable);
}

async function queue(action: Action, name: string, options: QueueOptions): Promise<void> {
  const path = `/queues/${encodeURIComponent(name)}`;
  const response = await callGateway<QueueJson>(
    gatewayOf(options),
    ...requestOf(action, path, options),
  );
  if (action === "remove") printOutput(options, { name }, () => [`${textOf(name)} is removed`]);
  else printOutput(options, response, () => queueTable([response]));
}

function requestOf(
  action: Action,
  path: string,
  options: QueueOptions,
): Parameters<GatewayClient["call"]> {
  const body = changeOf(options, {
    perKey: perKeyOf(options),
    retention: retentionOf(options),
    workerWaitMs: options.workerWait,
  });
  const isChange = action === "set" || action === "update";
  if (isChange && !hasChanges(body))
    throw usageError(`${action} needs a limit, such as --concurrency 5 or --clear rate`);
  if (!isChange && hasChanges(body))
    throw usageError(`${action} does not accept limits: use taskmesh queue set or update`);
  switch (action) {
    case "show":
      return [path];
    case "remove":
      return [path, { method: "DELETE" }];
    case "pause":
    case "resume":
      return [`${path}/${action}`, { method: "POST" }];
    case "set":
    case "update":
      return [path, { method: "PATCH", body }];
  }
}

/** Undefined keeps the queue's per-key limits, and null removes them. */
function perKeyOf(options: QueueOptions): object | null | undefined {
  const { keyConcurrency: concurrency, keyRate, keyBurst, keyOrdered: ordered } = options;
  const limits = { concurrency, rate: withBurst(keyRate, keyBurst, "--key-"), ordered };
  const conflict = "--clear-key-limits cannot be combined with a --key option";
  return groupUpdate(limits, options.clearKeyLimits, conflict);
}

/** Undefined keeps the queue's retention, and null removes it. */
function retentionOf(options: QueueOptions): object | null | undefined {
  const retention = {
    completedMs: options.keepCompleted,
    deadMs: options.keepDead,
    completedCount: options.keepCompletedCount,
    deadCount: options.keepDeadCount,
  };
  const conflict = "--clear-retention cannot be combined with a --keep option";
  return groupUpdate(retention, options.clearRetention, conflict);
}

function groupUpdate(limits: object, clears: boolean | undefined, conflict: string) {
  if (clears !== true) return hasChanges(limits) ? limits : undefined;
  if (hasChanges(limits)) throw usageError(conflict);
  return null;
}

/** Per-key limits and retention follow the table, which has no room for them in 80 columns. */
function queueTable(queues: readonly QueueJson[]): string[] {
  const rules = queues.flatMap(({ name, perKey, retention, workerWaitMs, onlyFor }) => [
    ...Object.entries(onlyFor ?? {}).flatMap(([setting, type]) =>
      type === null ? [] : `${textOf(name)}: "${setting}" applies only to ${textOf(type)}`,
    ),
    ...(perKey ? [`${textOf(name)} per key: ${perKeyText(perKey)}`] : []),
    ...(retention ? [`${textOf(name)} keeps ${retentionText(retention)}`] : []),
    ...(workerWaitMs
      ? [`${textOf(name)} may have no worker for ${formatExactDuration(workerWaitMs)}`]
      : []),
  ]);
  if (queues.some(({ pausedByCopy }) => pausedByCopy))
    rules.push("paused because this mesh was restored as a copy; to resume: taskmesh resume-copy");
  return [...table(COLUMNS, queues.map(queueRow)), ...(rules.length > 0 ? ["", ...rules] : [])];
}

function perKeyText({ ordered, concurrency, rate }: NonNullable<QueueJson["perKey"]>): string {
  const limits = [
    ordered ? "ordered" : "",
    concurrency === null ? "" : `concurrency ${textOf(concurrency)}`,
    rate === null ? "" : `rate ${rateText(rate)}`,
  ];
  return limits.filter(Boolean).join(", ");
}

function queueRow(queueJson: QueueJson): string[] {
  const { scheduled, pending, running, completed, dead, cancelled } = queueJson.counts ?? {};
  return [
    textOf(queueJson.name),
    queueJson.paused ? "paused" : "open",
    ...[scheduled, pending, running, completed, dead, cancelled].map(textOf),
    textOf(queueJson.concurrency),
    queueJson.rate ? rateText(queueJson.rate) : "",
    textOf(queueJson.weight),
  ];
}
