// `taskmesh logs`: what the handlers of a task have written down.
import type { Command } from "commander";
import { askGateway, clientCommand, type ClientOptions, gatewayOf, integer } from "../../context.js";
import { type JsonObject, objectsOf, searchOf, textOf } from "../../connect/gateway-client.js";
import { paint, print, printJson, printMore } from "../../terminal/output.js";

interface LogsOptions extends ClientOptions {
  readonly attempt?: number;
  readonly limit?: number;
  readonly cursor?: string;
}

/** The command `logs`. */
export function logsCommand(): Command {
  return clientCommand("logs", "show a task's handler logs, oldest first")
    .argument("<id>", "task ID")
    .option("--attempt <number>", "show only this attempt", integer("--attempt", 1, 1_000))
    .option("--limit <count>", "lines to show", integer("--limit", 1, 1_000))
    .option("--cursor <cursor>", "continue from a previous page")
    .action((id: string, options: LogsOptions) => showLogs(id, options));
}

async function showLogs(id: string, options: LogsOptions): Promise<void> {
  const { attempt, limit, cursor } = options;
  const path = `/tasks/${encodeURIComponent(id)}/logs${searchOf({ attempt, limit, cursor })}`;
  const answer = await askGateway(gatewayOf(options), path);
  if (options.json === true) {
    printJson(answer);
    return;
  }
  for (const line of objectsOf(answer["lines"])) print(lineText(line));
  printMore(textOf(answer["nextCursor"]));
}

function lineText(line: JsonObject): string {
  const level = textOf(line["level"]);
  const said = level === "error" || level === "warn" ? paint("red", level) : level;
  const fields = line["fields"] === null ? "" : ` ${paint("dim", JSON.stringify(line["fields"]))}`;
  const head = `${paint("dim", textOf(line["at"]))} #${textOf(line["attempt"])} ${said}`;
  return `${head} ${textOf(line["message"])}${fields}`;
}
