// `taskmesh schedules` and `taskmesh schedule`: what is submitted again and again.
import type { Command } from "commander";
import type { SchedulePage } from "../../../contract/resources/responses.js";
import type { ScheduleJson } from "../../../contract/resources/schedule.js";
import {
  askGateway,
  clientCommand,
  type ClientOptions,
  gatewayOf,
  integer,
  warn,
} from "../../context.js";
import { exitCode, ExitError } from "../../exit.js";
import { objectsOf, searchOf, textOf } from "../../connect/gateway-client.js";
import { pairs, print, printJson, printMore } from "../../terminal/output.js";
import { type Column, table, relativeTime } from "../../terminal/table.js";
import { parseData } from "./submit.js";

interface ListOptions extends ClientOptions {
  readonly limit?: number;
  readonly cursor?: string;
}

interface ScheduleOptions extends ClientOptions {
  readonly cron?: string;
  readonly timezone?: string;
  readonly type?: string;
  readonly data?: string;
  readonly queue?: string;
  readonly concurrencyKey?: string;
  readonly skipMissed?: boolean;
  readonly paused?: boolean;
  readonly delete?: boolean;
}

const COLUMNS: readonly (string | Column)[] = [
  { title: "NAME", min: 8 },
  { title: "CRON", min: 9 },
  { title: "TIMEZONE", min: 8 },
  { title: "TYPE", min: 6 },
  {
    title: "NEXT",
    narrow: { title: "NEXT", cell: (at) => (at === "paused" ? at : relativeTime(at)) },
  },
  { title: "LAST", narrow: { title: "LAST", cell: relativeTime } },
  "FIRED",
];

/** The command `schedules`. */
export function schedulesCommand(): Command {
  return clientCommand("schedules", "list the schedules by name")
    .option("--limit <count>", "schedules to list", integer("--limit", 1, 1_000))
    .option("--cursor <cursor>", "continue from a previous page")
    .action((options: ListOptions) => list(options));
}

/** The command `schedule`. */
export function scheduleCommand(): Command {
  return clientCommand(
    "schedule",
    "show or delete a schedule, or create or replace it with --cron and --type",
  )
    .argument("<schedule>", "schedule name")
    .option(
      "--cron <expression>",
      'cron expression, such as "*/5 9-17 * * 1-5"; a leading seconds field is optional',
    )
    .option("--timezone <zone>", "IANA name such as Europe/Berlin (default UTC)")
    .option("--type <type>", "task type")
    .option("--data <data>", "task data as JSON; anything else is sent as a string")
    .option("--queue <name>", "task queue")
    .option("--concurrency-key <key>", "task concurrency key")
    .option("--skip-missed", "skip runs that were missed by more than a minute")
    .option("--paused", "keep the schedule without submitting tasks")
    .option("--delete", "delete the schedule")
    .action((name: string, options: ScheduleOptions) => schedule(name, options));
}

async function list(options: ListOptions): Promise<void> {
  const { limit, cursor } = options;
  const answer = await askGateway<SchedulePage>(
    gatewayOf(options),
    `/schedules${searchOf({ limit, cursor })}`,
  );
  if (options.json === true) {
    printJson(answer);
    return;
  }
  const schedules = objectsOf(answer.schedules);
  schedules.forEach(printWarnings);
  if (schedules.length === 0) {
    print("no schedules");
    return;
  }
  for (const line of table(COLUMNS, schedules.map(row))) print(line);
  printMore(textOf(answer.nextCursor));
}

function printWarnings({ name, warnings }: ScheduleJson): void {
  if (!Array.isArray(warnings)) return;
  for (const warning of warnings) warn(`schedule ${textOf(name)}: ${textOf(warning)}`);
}

function row(one: ScheduleJson): string[] {
  return [
    textOf(one.name),
    textOf(one.cron),
    textOf(one.timezone),
    textOf(one.task.type),
    one.paused ? "paused" : textOf(one.nextAt),
    textOf(one.lastFiredAt),
    textOf(one.fired),
  ];
}

async function schedule(name: string, options: ScheduleOptions): Promise<void> {
  const gateway = gatewayOf(options);
  const path = `/schedules/${encodeURIComponent(name)}`;
  const answer = await askGateway<ScheduleJson>(gateway, path, requestOf(options));
  printWarnings(answer);
  if (options.json === true) printJson(answer);
  else {
    const rows = Object.entries(answer)
      .filter(([key]) => key !== "warnings")
      .map(([key, value]) => [key, textOf(value)] as const);
    for (const line of pairs(rows)) print(line);
  }
}

function requestOf(options: ScheduleOptions) {
  const { cron, timezone, type, data, queue, concurrencyKey, paused, skipMissed } = options;
  const isPutting = [cron, timezone, type, data, queue, concurrencyKey, paused, skipMissed].some(
    (value) => value !== undefined,
  );
  if (options.delete === true) {
    if (isPutting)
      throw new ExitError("--delete cannot be combined with other options", exitCode.usage);
    return { method: "DELETE" } as const;
  }
  if (!isPutting) return {};
  if (cron === undefined || type === undefined) {
    const line =
      "a schedule is replaced as a whole: specify --cron, --type and every other option it needs";
    throw new ExitError(line, exitCode.usage);
  }
  const task = {
    type,
    queue,
    concurrencyKey,
    data: data === undefined ? undefined : parseData(data),
  };
  const misfire = skipMissed === true ? "skip" : undefined;
  return { method: "PUT", body: { cron, timezone, task, paused, misfire } } as const;
}
