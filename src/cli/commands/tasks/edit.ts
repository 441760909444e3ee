// `taskmesh edit` and `taskmesh delete`: change a waiting task, or remove a finished one.
import { type Command, Option } from "commander";
import type { TaskJson } from "../../../contract/resources/task.js";
import { textOf } from "../../connect/gateway-client.js";
import { clientCommand, type ClientOptions, dateTimeParser } from "../../context.js";
import { parseData, parsePriority } from "./submit.js";
import { callTask, ID_HELP } from "./task-call.js";
import { taskDetails } from "./task-view.js";
import { printOutput } from "../../terminal/output.js";
import { usageError } from "../../exit.js";

interface EditOptions extends ClientOptions {
  readonly data?: string;
  readonly priority?: string;
  readonly delay?: number;
  readonly runAt?: string;
}

export function editCommands(): readonly Command[] {
  return [
    clientCommand("edit", "change the data, priority or start time of a waiting task")
      .argument("<id>", ID_HELP)
      .option("--data <data>", "new data as JSON; anything else is sent as a string")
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
  const { data, priority, delay, runAt } = options;
  if ([data, priority, delay, runAt].every((value) => value === undefined)) {
    throw usageError("specify --data, --priority, --delay or --run-at");
  }
  const body = {
    data: data === undefined ? undefined : parseData(data),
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
