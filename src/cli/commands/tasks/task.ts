// Commands for a single task.
import { type Command, Option } from "commander";
import type {
  TaskTreeJson,
  TaskJson,
  TaskLogJson,
  TaskResultsJson,
} from "../../../contract/resources/task.js";
import type { ReasonJson, WhyJson } from "../../../contract/resources/why.js";
import { hasStopError } from "../../../contract/presentation.js";
import { queryStringOf, textOf, objectsOf } from "../../../tooling/gateway-client.js";
import {
  clientCommand,
  type ClientOptions,
  type PageOptions,
  dateTimeParser,
  printRetained,
} from "../../context.js";
import {
  printJson,
  printLines,
  printOutput,
  paintStatus,
  paint,
  printNextCursor,
} from "../../terminal/output.js";
import { commandLines, readStepProblems, showRemedy } from "./steps.js";
import { callTask, ID_HELP } from "./task-call.js";
import { statusLine, statusText, taskDetails, treeLines } from "./task-view.js";
import { usageError } from "../../../tooling/exit.js";
import { parseData, parsePriority } from "./submit.js";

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
    .duration("--wait <time>", "wait up to this long for the task to finish")
    .option("--linearizable", "see every change acknowledged before this call")
    .action((id: string, options: TaskOptions) =>
      (options.tree === true ? showTree : showTask)(id, options),
    );
}

async function showTree(id: string, options: TaskOptions): Promise<void> {
  if (options.wait !== undefined || options.linearizable !== undefined)
    throw usageError("--tree cannot be combined with --wait or --linearizable");
  const tree = await callTask<TaskTreeJson>(options, id, "/tree");
  printOutput(options, tree, () => treeLines(tree));
}

async function showTask(id: string, options: TaskOptions): Promise<void> {
  const search = queryStringOf({
    wait: options.wait === undefined ? undefined : `${options.wait}ms`,
    consistency: options.linearizable === true ? "linearizable" : undefined,
  });
  const task = await callTask<TaskJson>(options, id, search, { waitMs: options.wait ?? 0 });
  if (options.json === true) {
    printJson(task);
    return;
  }
  const { stopLines, failureLines } = await readStepProblems(task.id, options);
  printLines([...taskDetails(task, stopLines), ...failureLines]);
  if (hasStopError(task) && task.stopped === true) return;
  const hasFailed = task.status === "dead" || task.status === "cancelled";
  if (hasFailed || task.rollback !== undefined) await showRemedy(task.id, options);
}

// `taskmesh cancel`: cancels a task.

export function cancelCommand(): Command {
  return clientCommand(
    "cancel",
    "cancel a task: a pending task never runs, and a running task is signaled to stop",
  )
    .argument("<id>", ID_HELP)
    .option("--descendants", "also cancel its unfinished descendants")
    .action(async (id: string, options: ClientOptions & { readonly descendants?: true }) => {
      const query = options.descendants ? "?descendants=true" : "";
      const task = await callTask<TaskJson>(options, id, query, { method: "DELETE" });
      printOutput(options, task, () => [statusLine(task)]);
    });
}

interface ResultsOptions extends PageOptions {
  readonly dependencies?: true;
}

export function resultsCommand(): Command {
  return clientCommand("results", "show the results of a task's children")
    .argument("<id>", ID_HELP)
    .option("--dependencies", "show the results of its dependencies instead")
    .integer("--limit <count>", "results to show", 1, 1_000)
    .option("--cursor <cursor>", "continue from a previous page")
    .action((id: string, options: ResultsOptions) => showResults(id, options));
}

async function showResults(id: string, options: ResultsOptions): Promise<void> {
  const { dependencies, limit, cursor } = options;
  const search = queryStringOf({ of: dependencies && "dependencies", limit, cursor });
  const page = await callTask<TaskResultsJson>(options, id, `/results${search}`);
  printOutput(options, page, () =>
    objectsOf(page.results).map(
      ({ id, status, error, result }) =>
        `${textOf(id)} ${paintStatus(textOf(status))} ${JSON.stringify(error ?? result)}`,
    ),
  );
  if (options.json !== true) printNextCursor(textOf(page.nextCursor));
}

// `taskmesh logs`: shows what a task's handlers have logged.

interface LogsOptions extends PageOptions {
  readonly attempt?: number;
}

export function logsCommand(): Command {
  return clientCommand("logs", "show a task's handler logs, oldest first")
    .argument("<id>", ID_HELP)
    .integer("--attempt <number>", "show only this attempt", 1, 1_000)
    .integer("--limit <count>", "lines to show", 1, 1_000)
    .option("--cursor <cursor>", "continue from a previous page")
    .action((id: string, options: LogsOptions) => showLogs(id, options));
}

async function showLogs(id: string, options: LogsOptions): Promise<void> {
  const { attempt, limit, cursor } = options;
  const path = `/logs${queryStringOf({ attempt, limit, cursor })}`;
  const page = await callTask<TaskLogJson>(options, id, path);
  printOutput(options, page, () => objectsOf(page.lines).map(lineText));
  if (options.json !== true) printNextCursor(textOf(page.nextCursor));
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
  if (options.json === true) {
    printJson(response);
    return;
  }
  const { stopLines, failureLines } = await readStepProblems(response.id, options);
  printLines([...whyLines(response, stopLines), ...failureLines]);
  printRetained(response);
}

function whyLines(response: WhyJson, stopLines: readonly string[]): string[] {
  const { status, type, externalId } = response;
  const reasons = objectsOf(response.reasons);
  const stopped = reasons.some(({ code }) => code === "stopped");
  const job = externalId === undefined ? "" : ` (${textOf(type)} ${textOf(externalId)})`;
  return [
    `${textOf(response.id)}${job} is ${statusText({ status, stopped })}`,
    ...reasons.map((one) => reasonLine(one)),
    ...stopLines,
    ...commandLines(reasons),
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

// `taskmesh edit` and `taskmesh delete`: change a waiting task, or remove a finished one.

interface EditOptions extends ClientOptions {
  readonly data?: string;
  readonly jobData?: string;
  readonly priority?: string;
  readonly delay?: number;
  readonly runAt?: string;
}

export function editCommands(): readonly Command[] {
  return [
    clientCommand("edit", "change the data, priority or start time of a waiting task")
      .argument("<id>", ID_HELP)
      .option("--data <data>", "new data as JSON; plain words are sent as a string")
      .addOption(
        new Option(
          "--job-data <data>",
          "new data of a BullMQ or Celery job; keeps its name and options",
        ).conflicts("data"),
      )
      .option("--priority <priority>", "high, normal, low or 0 to 9 (9 first)")
      .duration("--delay <time>", "start this long from now; 0 starts it now")
      .addOption(
        new Option("--run-at <time>", "new start time, such as 2030-01-31T12:00+01:00 or 8h")
          .argParser(dateTimeParser("--run-at"))
          .conflicts("delay"),
      )
      .action(editTask),
    clientCommand("delete", "delete a finished task with its data, result, steps and logs")
      .argument("<id>", ID_HELP)
      .addHelpText("after", "\nTo delete many tasks, use taskmesh tasks delete.")
      .action(deleteTask),
  ];
}

async function editTask(id: string, options: EditOptions): Promise<void> {
  const { data, jobData, priority, delay, runAt } = options;
  if ([data, jobData, priority, delay, runAt].every((value) => value === undefined)) {
    throw usageError("specify --data, --priority, --delay or --run-at");
  }
  const body = {
    data: data === undefined ? undefined : parseData(data),
    jobData: jobData === undefined ? undefined : parseData(jobData),
    priority: priority === undefined ? undefined : parsePriority(priority),
    delayMs: delay,
    runAt,
  };
  const task = await callTask<TaskJson>(options, id, "", { method: "PATCH", body });
  // The error of an earlier attempt would look like the result of the edit.
  printOutput(options, task, () => taskDetails({ ...task, error: null }));
}

async function deleteTask(id: string, options: ClientOptions): Promise<void> {
  const deleted = await callTask<{ readonly id: string }>(options, id, "/delete", {
    method: "POST",
  });
  printOutput(options, deleted, () => [`${textOf(deleted.id)} is deleted`]);
}
