// `taskmesh schedules` and `taskmesh schedule`: manage recurring tasks.
import { readFileSync } from "node:fs";
import type { Command } from "commander";
import { decodeUserFile } from "../../../contract/input/text-rule.js";
import type { ProblemJson, SchedulePage } from "../../../contract/resources/responses.js";
import type { ScheduleJson, ScheduleSyncJson } from "../../../contract/resources/schedule.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { formatExactDuration } from "../../../contract/input/duration.js";
import { SCHEDULE_LIMITS } from "../../../contract/input/request-limits.js";
import {
  callGateway,
  clientCommand,
  type ClientOptions,
  gatewayOf,
  printPage,
  type PageOptions,
} from "../../context.js";
import { jsonFaultOf } from "../../../contract/input/json-text.js";
import { usageError, messageOf } from "../../../tooling/exit.js";
import {
  type GatewayClient,
  objectsOf,
  queryStringOf,
  textOf,
} from "../../../tooling/gateway-client.js";
import {
  formatPairs,
  paint,
  paintStatus,
  printJson,
  printLines,
  printOutput,
} from "../../terminal/output.js";
import { type Column, table, relativeTime } from "../../terminal/table.js";
import { parseData, parseUses, USES_HELP } from "./submit.js";
import { taskDetails } from "./task-view.js";

interface ListOptions extends PageOptions {
  readonly sync?: string;
  readonly owner?: string;
  readonly takeOver?: boolean;
}

interface ScheduleOptions extends ClientOptions {
  readonly cron?: string;
  readonly every?: number;
  /** False removes the field. */
  readonly startAt?: string | false;
  readonly endAt?: string | false;
  readonly limit?: number | false;
  readonly timezone?: string;
  readonly type?: string;
  readonly data?: string;
  readonly queue?: string;
  readonly concurrencyKey?: string;
  readonly uses?: Readonly<Record<string, number>> | false;
  readonly onDead?: string | false;
  readonly skipMissed?: boolean;
  readonly paused?: boolean;
  readonly takeOver?: boolean;
  readonly replace?: boolean;
  readonly pause?: boolean;
  readonly resume?: boolean;
  readonly run?: boolean;
  readonly delete?: boolean;
}

const SETTINGS = [
  "cron",
  "every",
  "startAt",
  "endAt",
  "limit",
  "timezone",
  "type",
  "data",
  "queue",
  "concurrencyKey",
  "uses",
  "onDead",
  "skipMissed",
  "paused",
  "replace",
] as const satisfies readonly (keyof ScheduleOptions)[];
const ACTIONS = ["pause", "resume", "run", "delete"] as const;

const COLUMNS: readonly (string | Column)[] = [
  { title: "NAME", minWidth: 8 },
  { title: "REPEATS", minWidth: 9 },
  { title: "TIMEZONE", minWidth: 8 },
  { title: "TYPE", minWidth: 6 },
  {
    title: "NEXT",
    narrow: {
      title: "NEXT",
      cell: (at) => (at === "paused" || at === "finished" ? at : relativeTime(at)),
    },
  },
  { title: "LAST RUN", narrow: { title: "LAST", cell: relativeTime } },
  "RUNS",
  "SKIPPED",
  "OUTCOME",
];

export function schedulesCommand(): Command {
  return clientCommand("schedules", "list the schedules by name, or sync those of an application")
    .integer("--limit <count>", "schedules to list", 1, 1_000)
    .option("--cursor <cursor>", "continue from a previous page")
    .option("--sync <file>", "put the schedules in this JSON object, and delete the owner's others")
    .option("--owner <name>", "with --sync: the application that the schedules belong to")
    .option("--take-over", "with --sync: take over schedules that have another owner or none")
    .action((options: ListOptions) =>
      (options.sync ?? options.owner ?? options.takeOver) === undefined
        ? list(options)
        : sync(options),
    );
}

export function scheduleCommand(): Command {
  return clientCommand("schedule", "show, create, edit, pause, resume, run or delete a schedule")
    .argument("<schedule>", "schedule name")
    .option(
      "--cron <expression>",
      'cron expression, such as "*/5 9-17 * * 1-5"; a leading seconds field is optional',
    )
    .duration("--every <time>", "interval, instead of --cron: 30s, 5m, 1h30m")
    .time("--start-at <time>", "earliest run, in ISO 8601")
    .option("--no-start-at", "remove the start")
    .time("--end-at <time>", "latest run, in ISO 8601")
    .option("--no-end-at", "remove the end")
    .integer(
      "--limit <count>",
      "maximum number of runs, including skipped ones",
      1,
      SCHEDULE_LIMITS.occurrences,
    )
    .option("--no-limit", "remove the limit")
    .option("--timezone <zone>", "IANA name such as Europe/Berlin (default UTC)")
    .option("--type <type>", "task type")
    .option("--data <data>", "task data as JSON; plain words are sent as a string")
    .option("--queue <name>", "task queue")
    .option("--concurrency-key <key>", "task concurrency key")
    .option("--uses <name=amount>", USES_HELP, parseUses)
    .option("--no-uses", "use no named limit")
    .option("--on-dead <type>", "type of a task to submit if one of its tasks dies")
    .option("--no-on-dead", "submit no such task")
    .option("--skip-missed", "skip runs that were missed by more than a minute")
    .option("--no-skip-missed", "submit one task for all missed runs (default)")
    .option("--paused", "define the schedule as paused, until it is resumed or replaced")
    .option("--replace", "reset the fields that are not specified, instead of keeping them")
    .option("--take-over", "also replace a schedule of another queue or concurrency key")
    .option("--pause", "pause the schedule, even if it is defined again")
    .option("--resume", "end any pause")
    .option("--run", "submit its task now, even if it is paused")
    .option("--delete", "delete the schedule")
    .action(schedule);
}

async function list(options: ListOptions): Promise<void> {
  const { limit, cursor } = options;
  const response = await callGateway<SchedulePage>(
    gatewayOf(options),
    `/schedules${queryStringOf({ limit, cursor })}`,
  );
  printPage(options, response, response.schedules, "no schedules", (schedules) =>
    table(COLUMNS, schedules.map(scheduleRow)),
  );
}

async function sync(options: ListOptions): Promise<void> {
  const { sync: file, owner, takeOver } = options;
  if (file === undefined || owner === undefined) {
    throw usageError("a sync needs both --sync and --owner");
  }
  const body = { owner, takeOver, schedules: readSchedules(file) };
  const result = await callGateway<ScheduleSyncJson>(gatewayOf(options), "/schedules/sync", {
    method: "POST",
    body,
  });
  const changes = (["created", "updated", "deleted"] as const).flatMap((change) =>
    result[change].map((name) => `${change} ${textOf(name)}`),
  );
  printOutput(options, result, () => (changes.length === 0 ? ["no changes"] : changes));
}

function readSchedules(file: string): unknown {
  try {
    const text = decodeUserFile(readFileSync(file));
    if (text === undefined) throw new Error("the file is not valid UTF-8: save it in UTF-8");
    // JSON.parse would silently drop a schedule whose name is repeated, and round large integers.
    const jsonError = jsonFaultOf(text);
    if (jsonError !== undefined)
      throw new Error(`${jsonError.path.join(".") || "the file"} ${jsonError.problem}`);
    return JSON.parse(text);
  } catch (error) {
    const reason = messageOf(error);
    throw usageError(`--sync ${file}: ${reason}`);
  }
}

function scheduleRow(one: ScheduleJson): string[] {
  const { skipped } = one;
  return [
    textOf(one.name),
    typeof one.everyMs === "number"
      ? `every ${formatExactDuration(one.everyMs)}`
      : textOf(one.cron),
    textOf(one.timezone),
    textOf(one.task.type),
    one.finished ? "finished" : one.paused ? "paused" : textOf(one.nextAt),
    textOf(skipped === 0 ? one.lastFiredAt : one.lastTaskAt),
    textOf(one.fired - skipped),
    textOf(skipped),
    one.failing ? paint("red", "failing") : paintStatus(textOf(objectsOf(one.runs)[0]?.outcome)),
  ];
}

async function schedule(name: string, options: ScheduleOptions): Promise<void> {
  const gateway = gatewayOf(options);
  const path = `/schedules/${encodeURIComponent(name)}`;
  const action = actionOf(options);
  if (action === "run") {
    const task = await callGateway<TaskJson>(gateway, `${path}/run`, { method: "POST" });
    printOutput(options, task, () => taskDetails(task));
    return;
  }
  const response = await send(gateway, path, action, options);
  if (options.json === true) printJson(response);
  else {
    const rows = Object.entries(response)
      .filter(([key]) => key !== "runs")
      .map(([key, value]) => [key, textOf(value)] as const);
    printLines(formatPairs(rows));
    const runs = objectsOf(response.runs).map(({ at, outcome, taskId }) => [
      textOf(at),
      paintStatus(textOf(outcome)),
      textOf(taskId),
    ]);
    if (runs.length > 0) printLines(["", ...table(["RUN", "OUTCOME", "TASK"], runs)]);
  }
}

type Action = (typeof ACTIONS)[number] | "edit" | "show";

function actionOf(options: ScheduleOptions): Action {
  const isEdit = SETTINGS.some((setting) => options[setting] !== undefined);
  const [action, other] = ACTIONS.filter((one) => options[one] === true);
  if (action === undefined) return isEdit ? "edit" : "show";
  if (isEdit || other !== undefined) {
    throw usageError(`--${action} cannot be combined with other options`);
  }
  return action;
}

function send(
  gateway: GatewayClient,
  path: string,
  action: Exclude<Action, "run">,
  options: ScheduleOptions,
): Promise<ScheduleJson> {
  if (action === "show") return callGateway(gateway, path);
  if (action === "edit") return edit(gateway, path, options);
  return action === "delete"
    ? callGateway(gateway, path, { method: "DELETE" })
    : callGateway(gateway, `${path}/${action}`, { method: "POST" });
}

/** Creates the schedule, or changes the specified fields and keeps the others. */
async function edit(
  gateway: GatewayClient,
  path: string,
  options: ScheduleOptions,
): Promise<ScheduleJson> {
  const { cron, every, timezone, type, queue, concurrencyKey, skipMissed, replace } = options;
  const data = options.data === undefined ? undefined : parseData(options.data);
  const isDefinition = (cron ?? every) !== undefined && type !== undefined;
  const current = replace === true ? undefined : await find(gateway, path);
  /** The gateway keeps an omitted field, and removes one that is null. */
  const fieldUpdate = <T>(requested: T | false | undefined): T | null | undefined =>
    requested === false || (requested === undefined && replace === true) ? null : requested;
  if (current === undefined && !isDefinition) {
    const problem =
      replace === true ? "--replace needs a whole schedule" : "the schedule does not exist";
    throw usageError(`${problem}: specify --type, and --cron or --every`);
  }
  const [uses, onDead] = [fieldUpdate(options.uses), fieldUpdate(options.onDead)];
  const changes = Object.entries({ type, queue, concurrencyKey, uses, onDead, data }).filter(
    ([, value]) => value !== undefined,
  );
  const body = {
    cron: cron ?? (every === undefined ? current?.cron : undefined),
    everyMs: every,
    startAt: fieldUpdate(options.startAt),
    endAt: fieldUpdate(options.endAt),
    limit: fieldUpdate(options.limit),
    timezone: timezone ?? current?.timezone,
    task: { ...current?.task, ...Object.fromEntries(changes) },
    paused: options.paused ?? (current?.paused === true || undefined),
    misfire: skipMissed === undefined ? current?.misfire : skipMissed ? "skip" : "once",
  };
  // A change of single fields is meant for the schedule that exists.
  const takeOver = options.takeOver === true || !isDefinition ? "true" : undefined;
  return callGateway(gateway, path + queryStringOf({ takeOver }), { method: "PUT", body });
}

async function find(gateway: GatewayClient, path: string): Promise<ScheduleJson | undefined> {
  const found = await callGateway<ScheduleJson | ProblemJson>(gateway, path, { accept: [404] });
  return "cron" in found ? found : undefined;
}
