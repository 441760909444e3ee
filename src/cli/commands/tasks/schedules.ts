// `taskmesh schedules` and `taskmesh schedule`: what is submitted again and again.
import type { Command } from "commander";
import type { ProblemJson, SchedulePage } from "../../../contract/resources/responses.js";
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
import { type GatewayClient, objectsOf, searchOf, textOf } from "../../connect/gateway-client.js";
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
  readonly replace?: boolean;
  readonly pause?: boolean;
  readonly resume?: boolean;
  readonly delete?: boolean;
}

const SETTINGS = [
  "cron",
  "timezone",
  "type",
  "data",
  "queue",
  "concurrencyKey",
  "skipMissed",
  "paused",
  "replace",
] as const satisfies readonly (keyof ScheduleOptions)[];
const ACTIONS = ["pause", "resume", "delete"] as const;

const COLUMNS: readonly (string | Column)[] = [
  { title: "NAME", min: 8 },
  { title: "CRON", min: 9 },
  { title: "TIMEZONE", min: 8 },
  { title: "TYPE", min: 6 },
  {
    title: "NEXT",
    narrow: { title: "NEXT", cell: (at) => (at === "paused" ? at : relativeTime(at)) },
  },
  { title: "LAST RUN", narrow: { title: "LAST", cell: relativeTime } },
  "RUNS",
  "SKIPPED",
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
  return clientCommand("schedule", "show, create, edit, pause, resume or delete a schedule")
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
    .option("--no-skip-missed", "submit one task for all missed runs (default)")
    .option("--paused", "define the schedule as paused, until it is defined again without this")
    .option("--replace", "reset the fields that are not specified, instead of keeping them")
    .option("--pause", "pause the schedule, even if it is defined again")
    .option("--resume", "end any pause")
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
  // A gateway or leader of an earlier release does not report skips.
  const skipped = one.skipped || 0;
  return [
    textOf(one.name),
    textOf(one.cron),
    textOf(one.timezone),
    textOf(one.task.type),
    one.paused ? "paused" : textOf(one.nextAt),
    textOf(skipped === 0 ? one.lastFiredAt : one.lastTaskAt),
    textOf(one.fired - skipped),
    textOf(skipped),
  ];
}

async function schedule(name: string, options: ScheduleOptions): Promise<void> {
  const answer = await send(name, options);
  printWarnings(answer);
  if (options.json === true) printJson(answer);
  else {
    const rows = Object.entries(answer)
      .filter(([key]) => key !== "warnings")
      .map(([key, value]) => [key, textOf(value)] as const);
    for (const line of pairs(rows)) print(line);
  }
}

function send(name: string, options: ScheduleOptions): Promise<ScheduleJson> {
  const gateway = gatewayOf(options);
  const path = `/schedules/${encodeURIComponent(name)}`;
  const isEdit = SETTINGS.some((setting) => options[setting] !== undefined);
  const [action, other] = ACTIONS.filter((one) => options[one] === true);
  if (action === undefined)
    return isEdit ? edit(gateway, path, options) : askGateway(gateway, path);
  if (isEdit || other !== undefined) {
    throw new ExitError(`--${action} cannot be combined with other options`, exitCode.usage);
  }
  return action === "delete"
    ? askGateway(gateway, path, { method: "DELETE" })
    : askGateway(gateway, `${path}/${action}`, { method: "POST" });
}

/** Creates the schedule, or changes the specified fields and keeps the others. */
async function edit(
  gateway: GatewayClient,
  path: string,
  options: ScheduleOptions,
): Promise<ScheduleJson> {
  const { cron, timezone, type, queue, concurrencyKey, skipMissed, replace } = options;
  const data = options.data === undefined ? undefined : parseData(options.data);
  const current = replace === true ? undefined : await find(gateway, path);
  const isDefinition = cron !== undefined && type !== undefined;
  if (current === undefined && !isDefinition) {
    const problem =
      replace === true ? "--replace needs a whole schedule" : "the schedule does not exist";
    throw new ExitError(`${problem}: specify --cron and --type`, exitCode.usage);
  }
  const changes = Object.entries({ type, queue, concurrencyKey, data }).filter(
    ([, value]) => value !== undefined,
  );
  // As in a PUT, a definition without --paused ends a pause that a definition set.
  const staysPaused = !isDefinition && current?.paused === true;
  const body = {
    cron: cron ?? current?.cron,
    timezone: timezone ?? current?.timezone,
    task: { ...current?.task, ...Object.fromEntries(changes) },
    paused: options.paused ?? (staysPaused || undefined),
    misfire: skipMissed === undefined ? current?.misfire : skipMissed ? "skip" : "once",
  };
  const saved = await askGateway<ScheduleJson>(gateway, path, { method: "PUT", body });
  if (current?.paused === true && !saved.paused) {
    warn("the schedule was resumed, because --cron and --type were specified without --paused");
  }
  return saved;
}

async function find(gateway: GatewayClient, path: string): Promise<ScheduleJson | undefined> {
  const found = await askGateway<ScheduleJson | ProblemJson>(gateway, path, { accept: [404] });
  return "cron" in found ? found : undefined;
}
