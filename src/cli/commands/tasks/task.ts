// Commands for a single task.
import type { Command } from "commander";
import type {
  TaskTreeJson,
  TaskJson,
  TaskLogJson,
  TaskResultsJson,
} from "../../../contract/resources/task.js";
import type { ReasonJson, WhyJson } from "../../../contract/resources/why.js";
import {
  queryStringOf,
  type CallOptions,
  textOf,
  objectsOf,
} from "../../connect/gateway-client.js";
import { clientCommand, type ClientOptions, durationParser, integerParser } from "../../context.js";
import { exitCode, ExitError } from "../../exit.js";
import { print, printJson, paintStatus, paint, printNextCursor } from "../../terminal/output.js";
import { showRecentFailures } from "./steps.js";
import { callTask, ID_HELP } from "./task-call.js";
import { taskDetails, treeLines } from "./task-view.js";

// `taskmesh task`: shows the details of one task.

interface TaskOptions extends ClientOptions {
  readonly tree?: boolean;
  readonly wait?: number;
  readonly linearizable?: boolean;
}

export function taskCommand(): Command {
  return clientCommand("task", "show one task")
    .argument("<id>", ID_HELP)
    .option("--tree", "show its whole flow as a tree")
    .option(
      "--wait <time>",
      "wait up to this long for the task to finish",
      durationParser("--wait"),
    )
    .option("--linearizable", "see every change acknowledged before this call")
    .action((id: string, options: TaskOptions) =>
      (options.tree === true ? showTree : showTask)(id, options),
    );
}

async function showTree(id: string, options: TaskOptions): Promise<void> {
  if (options.wait !== undefined || options.linearizable !== undefined)
    throw new ExitError("--tree cannot be combined with --wait or --linearizable", exitCode.usage);
  const tree = await callTask<TaskTreeJson>(options, id, "/tree");
  if (options.json === true) printJson(tree);
  else for (const line of treeLines(tree)) print(line);
}

async function showTask(id: string, options: TaskOptions): Promise<void> {
  const search = queryStringOf({
    wait: options.wait === undefined ? undefined : `${options.wait}ms`,
    consistency: options.linearizable === true ? "linearizable" : undefined,
  });
  const task = await callTask<TaskJson>(options, id, search, { waitMs: options.wait ?? 0 });
  if (options.json === true) printJson(task);
  else for (const line of taskDetails(task)) print(line);
  if (options.json !== true) await showRecentFailures(task.id, options);
}

// `taskmesh cancel`: cancels a task.

export function cancelCommand(): Command {
  return clientCommand(
    "cancel",
    "cancel a task: a pending task never runs, and a running task is signaled to stop",
  )
    .argument("<id>", ID_HELP)
    .option("--descendants", "also cancel its unfinished descendants")
    .action((id: string, options: ClientOptions & { readonly descendants?: true }) =>
      changeTask(id, "DELETE", options.descendants ? "?descendants=true" : "", options),
    );
}

// `taskmesh retry`: runs one task again; `taskmesh dead-letters retry` runs many.

export function retryCommand(): Command {
  return clientCommand("retry", "retry a dead or cancelled task, resetting its attempt count")
    .argument("<id>", ID_HELP)
    .option("--dependents", "also retry the dependents and descendants that were cancelled with it")
    .option("--from-step <name>", "discard this step and all later ones")
    .action(
      (
        id: string,
        options: ClientOptions & { readonly dependents?: true; readonly fromStep?: string },
      ) =>
        changeTask(
          id,
          "POST",
          `/retry${queryStringOf({ dependents: options.dependents && "true", fromStep: options.fromStep })}`,
          options,
        ),
    );
}

/**
 * Makes the call for `cancel` or `retry`, and prints the task's new status.
 *
 * @param pathSuffix suffix of the task's path, including its slash; empty for the task itself
 */
async function changeTask(
  id: string,
  method: CallOptions["method"] & string,
  pathSuffix: string,
  options: ClientOptions,
): Promise<void> {
  const task = await callTask<TaskJson>(options, id, pathSuffix, { method });
  if (options.json === true) printJson(task);
  else print(`${textOf(task.id)} is ${paintStatus(textOf(task.status))}`);
}

interface ResultsOptions extends ClientOptions {
  readonly dependencies?: true;
  readonly limit?: number;
  readonly cursor?: string;
}

export function resultsCommand(): Command {
  return clientCommand("results", "show the results of a task's children")
    .argument("<id>", ID_HELP)
    .option("--dependencies", "show the results of its dependencies instead")
    .option("--limit <count>", "results to show", integerParser("--limit", 1, 1_000))
    .option("--cursor <cursor>", "continue from a previous page")
    .action((id: string, options: ResultsOptions) => showResults(id, options));
}

async function showResults(id: string, options: ResultsOptions): Promise<void> {
  const { dependencies, limit, cursor } = options;
  const search = queryStringOf({ of: dependencies && "dependencies", limit, cursor });
  const page = await callTask<TaskResultsJson>(options, id, `/results${search}`);
  if (options.json === true) {
    printJson(page);
    return;
  }
  for (const related of objectsOf(page.results)) {
    print(
      `${textOf(related.id)} ${paintStatus(textOf(related.status))} ${JSON.stringify(related.error ?? related.result)}`,
    );
  }
  printNextCursor(textOf(page.nextCursor));
}

// `taskmesh logs`: shows what a task's handlers have logged.

interface LogsOptions extends ClientOptions {
  readonly attempt?: number;
  readonly limit?: number;
  readonly cursor?: string;
}

export function logsCommand(): Command {
  return clientCommand("logs", "show a task's handler logs, oldest first")
    .argument("<id>", ID_HELP)
    .option("--attempt <number>", "show only this attempt", integerParser("--attempt", 1, 1_000))
    .option("--limit <count>", "lines to show", integerParser("--limit", 1, 1_000))
    .option("--cursor <cursor>", "continue from a previous page")
    .action((id: string, options: LogsOptions) => showLogs(id, options));
}

async function showLogs(id: string, options: LogsOptions): Promise<void> {
  const { attempt, limit, cursor } = options;
  const response = await callTask<TaskLogJson>(
    options,
    id,
    `/logs${queryStringOf({ attempt, limit, cursor })}`,
  );
  if (options.json === true) {
    printJson(response);
    return;
  }
  for (const line of objectsOf(response.lines)) print(lineText(line));
  printNextCursor(textOf(response.nextCursor));
}

function lineText(line: TaskLogJson["lines"][number]): string {
  const level = textOf(line.level);
  const levelText = level === "error" || level === "warn" ? paint("red", level) : level;
  const fields = line.fields === null ? "" : ` ${paint("dim", JSON.stringify(line.fields))}`;
  const head = `${paint("dim", textOf(line.at))} #${textOf(line.attempt)} ${levelText}`;
  return `${head} ${textOf(line.message)}${fields}`;
}

// `taskmesh why`: explains why a task is waiting, where its attempts were placed, and how they finished.

export function whyCommand(): Command {
  return clientCommand("why", "explain why a task is waiting, where it ran and how it finished")
    .argument("<id>", ID_HELP)
    .action((id: string, options: ClientOptions) => why(id, options));
}

async function why(id: string, options: ClientOptions): Promise<void> {
  const response = await callTask<WhyJson>(options, id, "/why");
  if (options.json === true) printJson(response);
  else for (const line of whyLines(response)) print(line);
  if (options.json !== true) await showRecentFailures(response.id, options);
}

function whyLines(response: WhyJson): string[] {
  const { type, externalId } = response;
  const job = externalId === undefined ? "" : ` (${textOf(type)} ${textOf(externalId)})`;
  return [
    `${textOf(response.id)}${job} is ${paintStatus(textOf(response.status))}`,
    ...objectsOf(response.reasons).map(reasonLine),
    ...objectsOf(response.attempts).flatMap(attemptLines),
  ];
}

function attemptLines(attempt: WhyJson["attempts"][number]): string[] {
  const entry = entryText(textOf(attempt.fence), textOf(attempt.term));
  return [
    "",
    `attempt ${textOf(attempt.attempt)} on ${textOf(attempt.workerId)} ${paint("dim", entry)}`,
    reasonLine(attempt.placed ?? {}),
    ...(attempt.ended ? [reasonLine(attempt.ended)] : []),
  ];
}

function reasonLine(reason: Partial<ReasonJson>): string {
  const entry = entryText(textOf(reason.index), textOf(reason.term));
  const line = `  ${paint("yellow", textOf(reason.code))}: ${textOf(reason.message)}`;
  return entry === "" ? line : `${line} ${paint("dim", entry)}`;
}

function entryText(index: string, term: string): string {
  if (index === "") return "";
  return term === "" ? `(entry ${index})` : `(entry ${index} of term ${term})`;
}
