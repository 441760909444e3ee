// `taskmesh tasks`: tasks that match a filter, listed, or run again, cancelled or dropped together.
import { Argument, type Command } from "commander";
import { changeTasks } from "./change-tasks.js";
import { clientCommand, type ClientOptions, gatewayOf, integer } from "../../context.js";
import { exitCode, ExitError } from "../../exit.js";
import { type JsonObject, objectsOf, searchOf, textOf } from "../../connect/gateway-client.js";
import { print, printJson, printMore } from "../../terminal/output.js";
import { filterOf, type TaskFilterOptions, withTaskFilter } from "./task-filter-options.js";
import { taskTable } from "./task-view.js";
import { withProgress } from "../../terminal/progress.js";

const DEFAULT_LIMIT = 50;
const ACTIONS = ["list", "retry", "cancel", "drop"] as const;

interface TasksOptions extends ClientOptions, TaskFilterOptions {
  readonly ids?: readonly string[];
  readonly oldest?: boolean;
  readonly limit?: number;
  readonly cursor?: string;
  readonly yes?: boolean;
}

/** The command `tasks`. */
export function tasksCommand(): Command {
  const command = clientCommand("tasks", "list tasks, newest first, or change them in bulk")
    .addArgument(new Argument("[action]", "action to perform").choices(ACTIONS).default("list"))
    .option("--ids <ids>", "tasks to apply the action to: ID,ID", (text) => text.split(","));
  return withTaskFilter(command)
    .option("--oldest", "oldest first")
    .option("--limit <count>", "tasks to list", integer("--limit", 1, 1_000))
    .option("--cursor <cursor>", "continue a previous listing or action")
    .option("--yes", "perform the action; otherwise only count the matching tasks")
    .action((action: (typeof ACTIONS)[number], options: TasksOptions) => {
      if (action === "list") return listTasks(options);
      const { ids, limit, oldest, cursor, yes = false } = options;
      if (limit !== undefined || oldest !== undefined) {
        throw new ExitError("--limit and --oldest apply only to list", exitCode.usage);
      }
      const filter = filterOf(options);
      if (ids === undefined && Object.keys(filter).length === 0) {
        throw new ExitError("select tasks with --ids or a filter such as --type", exitCode.usage);
      }
      return changeTasks({ action, ids, filter, cursor }, yes, options);
    });
}

async function listTasks(options: TasksOptions): Promise<void> {
  const { ids, yes, oldest, limit = DEFAULT_LIMIT } = options;
  if (ids !== undefined || yes !== undefined) {
    throw new ExitError("--ids and --yes apply only to retry, cancel and drop", exitCode.usage);
  }
  const gateway = gatewayOf(options);
  const tasks: JsonObject[] = [];
  let [cursor, searched] = [options.cursor, 0];
  const standing = () => ({
    text: `${searched.toLocaleString("en")} tasks searched, ${tasks.length} found`,
  });
  await withProgress(standing, async () => {
    do {
      const order = oldest === true ? "oldest" : undefined;
      const page = { ...filterOf(options), order, limit: limit - tasks.length, cursor };
      const answer = await gateway.call(`/tasks${searchOf(page)}`);
      tasks.push(...objectsOf(answer["tasks"]));
      searched += Number(answer["searched"] ?? 0);
      cursor = textOf(answer["nextCursor"]) || undefined;
      // A search says after a while how far it came.
    } while (cursor !== undefined && tasks.length < limit);
  });
  if (options.json === true) {
    printJson({ tasks, nextCursor: cursor ?? null, searched });
    return;
  }
  if (tasks.length === 0) {
    print("no tasks");
    return;
  }
  for (const line of taskTable(tasks)) print(line);
  printMore(cursor ?? "");
}
