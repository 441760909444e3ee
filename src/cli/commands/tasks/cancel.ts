// `taskmesh cancel`: takes a task back.
import type { Command } from "commander";
import { changeTask } from "./change-task.js";
import { clientCommand, type ClientOptions } from "../../context.js";

/** The command `cancel`. */
export function cancelCommand(): Command {
  return clientCommand(
    "cancel",
    "cancel a task: a pending task never runs, and a running task is signaled to stop",
  )
    .argument("<id>", "task ID")
    .action((id: string, options: ClientOptions) => changeTask(id, "DELETE", "", options));
}
