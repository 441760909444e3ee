// `taskmesh tasks`: lists the tasks that match a filter, or retries, cancels or deletes them in bulk.
import { readFile, writeFile } from "node:fs/promises";
import { Argument, type Command } from "commander";
import {
  applyPreview,
  type BulkCalls,
  type Preview,
  readPreview,
  summaryLines,
} from "../../../contract/bulk-preview.js";
import { tryParse } from "../../../contract/jobs.js";
import type { ActionPage, TaskPage } from "../../../contract/resources/responses.js";
import {
  type TaskJson,
  WAIT_REASONS,
  type WaitCountsJson,
} from "../../../contract/resources/task.js";
import {
  objectsOf,
  queryStringOf,
  textOf,
  type GatewayClient,
} from "../../../tooling/gateway-client.js";
import {
  clientCommand,
  type ClientOptions,
  gatewayOf,
  type CliCommand,
  printPage,
  type PageOptions,
} from "../../context.js";
import { ExitError, usageError } from "../../../tooling/exit.js";
import { formatPairs, print, printJson, printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { taskTable } from "./task-view.js";
import { TASK_FILTERS, rollingBackSuffix } from "../../../contract/presentation.js";

const DEFAULT_LIMIT = 50;
const ACTIONS = ["list", "retry", "cancel", "delete", "drop", "waiting"] as const;

interface TasksOptions extends PageOptions, TaskFilterOptions {
  readonly ids?: readonly string[];
  readonly all?: boolean;
  readonly oldest?: boolean;
  readonly descendants?: boolean;
  readonly dependents?: boolean;
  readonly yes?: boolean;
  readonly preview?: string;
}

export function tasksCommand(): Command {
  const command = clientCommand("tasks", "list tasks, newest first, or change them in bulk")
    .addArgument(new Argument("[action]", "action to perform").choices(ACTIONS).default("list"))
    .option("--ids <ids>", "tasks to apply the action to: ID,ID", (text) => text.split(","))
    .option("--all", "apply the action to every task");
  return withTaskFilter(command)
    .option("--oldest", "oldest first")
    .integer("--limit <count>", "tasks to list", 1, 1_000)
    .option("--cursor <cursor>", "continue a previous listing or action")
    .option("--descendants", "with cancel: also cancel the unfinished descendants of each task")
    .option("--dependents", "with retry: also retry the tasks that were cancelled with each task")
    .option("--yes", "perform the action; otherwise only count the matching tasks")
    .option(
      "--preview <file>",
      "save the matching tasks to this file; with --yes: change only those",
    )
    .addHelpText(
      "after",
      "\ndelete removes any finished task, and drop only dead ones.\nwaiting counts the scheduled tasks by reason.\nIn an action, --search matches only whole words and addresses.",
    )
    .action((action: (typeof ACTIONS)[number], options: TasksOptions) => {
      const { ids, limit, oldest, cursor, descendants, dependents, yes = false } = options;
      if (descendants !== undefined && action !== "cancel") {
        throw usageError("--descendants applies only to cancel");
      }
      if (dependents !== undefined && action !== "retry") {
        throw usageError("--dependents applies only to retry");
      }
      if (
        (action === "list" || action === "waiting") &&
        ((ids ?? options.all ?? options.preview) !== undefined || yes)
      ) {
        throw usageError(
          "--ids, --all, --preview and --yes apply only to retry, cancel, delete and drop",
        );
      }
      if (action === "list") return listTasks(options);
      if (limit !== undefined || oldest !== undefined) {
        throw usageError("--limit and --oldest apply only to list");
      }
      if (action === "waiting") return countWaiting(options);
      if (ids !== undefined && options.id !== undefined)
        throw usageError("use --ids or --id, not both");
      const filter = filterOf(options);
      if (ids === undefined && Object.keys(filter).length === 0 && options.all !== true) {
        throw usageError("select tasks with --ids, a filter such as --type, or --all");
      }
      const change = { action, ids, filter, all: options.all, cursor, descendants, dependents };
      if (options.preview === undefined) return changeTasks(change, yes, options);
      if (cursor !== undefined) throw usageError("--cursor cannot be combined with --preview");
      return (yes ? changePreviewed : savePreview)(change, options.preview, options);
    });
}

async function countWaiting(options: TasksOptions): Promise<void> {
  if (options.status !== undefined)
    throw usageError("waiting counts only scheduled tasks: omit --status");
  const waitingFor: Record<string, number> = {};
  const gateway = gatewayOf(options);
  let { cursor } = options;
  do {
    const page = await gateway.call<WaitCountsJson>(
      `/tasks/waiting${queryStringOf({ ...filterOf(options), cursor })}`,
    );
    for (const reason of WAIT_REASONS)
      waitingFor[reason] = (waitingFor[reason] ?? 0) + page.waitingFor[reason];
    cursor = page.nextCursor ?? undefined;
  } while (cursor !== undefined);
  const rows = WAIT_REASONS.map((reason) => [reason, textOf(waitingFor[reason])] as const);
  printOutput(options, { waitingFor }, () => formatPairs(rows));
}

/** Reads pages until it has enough tasks. */
export async function findTasks(options: TasksOptions): Promise<TaskPage> {
  const { oldest, limit = DEFAULT_LIMIT } = options;
  const gateway = gatewayOf(options);
  const tasks: TaskJson[] = [];
  let [cursor, searched] = [options.cursor, 0];
  let retained: TaskPage["retained"];
  const progress = () => ({
    text: `${searched.toLocaleString("en")} tasks searched, ${tasks.length} found`,
  });
  await withProgress(progress, async () => {
    do {
      const order = oldest === true ? "oldest" : undefined;
      const page = { ...filterOf(options), order, limit: limit - tasks.length, cursor };
      const response = await gateway.call<Partial<TaskPage>>(`/tasks${queryStringOf(page)}`);
      tasks.push(...objectsOf(response.tasks));
      searched += response.searched ?? 0;
      ({ retained } = response);
      cursor = textOf(response.nextCursor) || undefined;
      // A long search returns early with a cursor.
    } while (cursor !== undefined && tasks.length < limit);
  });
  return { tasks, nextCursor: cursor ?? null, searched, ...(tasks.length === 0 && { retained }) };
}

async function listTasks(options: TasksOptions): Promise<void> {
  const page = await findTasks(options);
  const rank = ({ job }: TaskJson): number =>
    job !== undefined && job.id === options.search ? 0 : 1;
  printPage(options, page, page.tasks, "no tasks", (tasks) =>
    taskTable(tasks.toSorted((a, b) => rank(a) - rank(b))),
  );
}

// Bulk actions: count the matching tasks, or change them page by page.

const PAST_TENSE = {
  retry: "retried",
  cancel: "cancelled",
  delete: "deleted",
  drop: "dropped",
} as const;

/** The request body of POST /tasks/actions. */
export interface TaskChange {
  readonly action: keyof typeof PAST_TENSE;
  readonly ids: readonly string[] | undefined;
  readonly filter: Readonly<Record<string, string>>;
  readonly all?: boolean | undefined;
  readonly cursor: string | undefined;
  readonly descendants: boolean | undefined;
  readonly dependents?: boolean | undefined;
}

/** @param isConfirmed false for a dry run, which only counts the tasks */
async function changeTasks(
  change: TaskChange,
  isConfirmed: boolean,
  options: ClientOptions,
): Promise<void> {
  const { count, rollingBack } = await applyToAllPages(gatewayOf(options), change, isConfirmed);
  const pastTense = PAST_TENSE[change.action];
  const relatives = (["descendants", "dependents"] as const).find((name) => change[name] === true);
  const suffix = relatives === undefined ? "" : `, with their ${relatives}`;
  if (options.json === true)
    printJson({ count, [pastTense]: isConfirmed, rollingBack: rollingBack || undefined });
  else if (isConfirmed) print(`${count} ${pastTense}${rollingBackSuffix(rollingBack)}${suffix}`);
  else print(`${count} would be ${pastTense}${suffix}: add --yes to confirm`);
}

async function savePreview(
  change: TaskChange,
  file: string,
  options: ClientOptions,
): Promise<void> {
  const { filter, ids = filter["id"]?.split(",") } = change;
  const preview = await readPreview(callsOf(change, options), ids);
  await writeFile(file, JSON.stringify({ change, ...preview }), { mode: 0o600 });
  printOutput(options, preview, () => [
    `${preview.ids.length} would be ${PAST_TENSE[change.action]}: add --yes to change only these`,
    ...summaryLines(preview),
  ]);
}

async function changePreviewed(
  change: TaskChange,
  file: string,
  options: ClientOptions,
): Promise<void> {
  const text = await readFile(file, "utf8").catch(() => undefined);
  const saved = tryParse(text) as (Preview & { readonly change?: unknown }) | null | undefined;
  if (!saved || JSON.stringify(saved.change) !== JSON.stringify(change))
    throw usageError(`${file} is not a preview of this command: run it without --yes first`);
  const result = await applyPreview(callsOf(change, options), saved);
  printOutput(options, result, () => [
    `${result.ids.length} ${PAST_TENSE[change.action]}`,
    ...summaryLines(result),
  ]);
}

function callsOf(change: TaskChange, options: ClientOptions): BulkCalls {
  const gateway = gatewayOf(options);
  const filter = { ...change.filter, id: undefined };
  const post = <T>(path: string, page: object): Promise<T> =>
    gateway.call<T>(path, { method: "POST", body: { ...change, filter, ...page } });
  return {
    preview: (page) => post("/tasks/actions/preview", page),
    change: (page) => post("/tasks/actions", page),
  };
}

async function applyToAllPages(
  gateway: GatewayClient,
  change: TaskChange,
  isConfirmed: boolean,
): Promise<{ readonly count: number; readonly rollingBack: number }> {
  let [count, rollingBack, cursor] = [0, 0, change.cursor];
  const pastTense = isConfirmed ? PAST_TENSE[change.action] : "counted";
  const progress = () => ({ text: `${count.toLocaleString("en")} tasks ${pastTense}` });
  return withProgress(progress, async () => {
    do {
      const body = { ...change, cursor, dryRun: !isConfirmed };
      const response = await gateway.call<ActionPage>("/tasks/actions", { method: "POST", body });
      count += response.count;
      rollingBack += response.rollingBack ?? 0;
      cursor = textOf(response.nextCursor) || undefined;
    } while (cursor !== undefined);
    return { count, rollingBack };
  }).catch((error: unknown) => {
    if (!(error instanceof ExitError) || !isConfirmed || cursor === undefined) throw error;
    const resumeHint = `${count} ${pastTense} so far; continue with --cursor ${cursor}`;
    throw new ExitError(`${error.message}\n${resumeHint}`);
  });
}

// Task filter options. They mirror the parameters of GET /tasks.

type TaskFilterOptions = Partial<Record<(typeof TASK_FILTERS)[number] | "search", string>>;

function withTaskFilter(command: CliCommand): CliCommand {
  return command
    .option("--status <list>", "scheduled, pending, running, completed, dead, cancelled")
    .option("--waiting-for <list>", `scheduled for: ${WAIT_REASONS.join(", ")}`)
    .option("--job-id <job>", "filter by the exact ID of a BullMQ or Celery job")
    .option("--job-name <job>", "filter by the exact name of a BullMQ or Celery job")
    .option("--type <list>", "filter by task types (comma-separated)")
    .option("--queue <list>", "filter by queues (comma-separated)")
    .option("--worker <list>", "filter by the worker of the latest attempt (comma-separated)")
    .option("--concurrency-key <key>", "filter by concurrency key")
    .option("--unique-key <key>", "filter by unique key")
    .option("--debounce-key <key>", "filter by debounce key")
    .option(
      "--idempotency-key <key>",
      "filter by idempotency key; a scoped key also needs --type or --queue",
    )
    .option("--id <list>", "filter by task IDs (comma-separated)")
    .option("--parent <id>", "filter by parent task")
    .time("--from <date>", "submitted at this time or later; 8h means eight hours ago", "past")
    .time("--to <date>", "submitted before this time", "past")
    .time("--finished-from <date>", "finished at this time or later", "past")
    .time("--finished-to <date>", "finished before this time", "past")
    .option("--search <text>", "match an ID, or search data, errors and keys for this text")
    .option("--error <text>", "filter by error text")
    .option("--group <group>", "filter by dead-letter group (see taskmesh dead-letters groups)");
}

/** Converts the options to the gateway's filter parameters. */
function filterOf(options: TaskFilterOptions): Record<string, string> {
  const values = { ...options, q: options.search };
  return Object.fromEntries(
    TASK_FILTERS.flatMap((name) => (values[name] === undefined ? [] : [[name, values[name]]])),
  );
}
