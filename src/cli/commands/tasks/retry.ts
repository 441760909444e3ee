// `taskmesh retry`: runs one task again; `taskmesh dead-letters retry` runs many.
import type { Command } from "commander";
import { changeTask } from "./change-task.js";
import { clientCommand, type ClientOptions } from "../../context.js";

/** The command `retry`. */
export function retryCommand(): Command {
  return clientCommand("retry", "retry a dead or cancelled task, resetting its attempt count")
    .argument("<id>", "task ID")
    .action((id: string, options: ClientOptions) => changeTask(id, "POST", "/retry", options));
}
