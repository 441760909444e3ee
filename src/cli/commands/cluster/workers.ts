// `taskmesh workers`: the nodes that run tasks.
import type { Command } from "commander";
import { askGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { type JsonObject, objectsOf, textOf } from "../../connect/gateway-client.js";
import { print, printJson, status } from "../../terminal/output.js";
import { type Column, table } from "../../terminal/table.js";

const COLUMNS: readonly (string | Column)[] = [
  { title: "ID", min: 6 },
  { title: "ADDRESS", min: 15 },
  "ROLE",
  "STATE",
  { title: "RUNNING", narrow: { title: "RUN" } },
  { title: "COMPLETED", narrow: { title: "DONE" } },
  "FAILED",
  { title: "LABELS", min: 6, isOptional: true },
  { title: "PID", isOptional: true },
];

/** The command `workers`. */
export function workersCommand(): Command {
  return clientCommand("workers", "list the nodes and what they run").action(
    async (options: ClientOptions) => {
      const answer = await askGateway(gatewayOf(options), "/workers");
      if (options.json === true) printJson(answer);
      else for (const line of workerTable(objectsOf(answer["workers"]))) print(line);
    },
  );
}

/** Lines of a table of workers. */
export function workerTable(workers: readonly JsonObject[]): string[] {
  const rows = workers.map((worker) => [
    textOf(worker["id"]),
    textOf(worker["address"]),
    status(textOf(worker["role"])),
    status(textOf(worker["state"])),
    `${textOf(worker["running"])}/${known(worker["concurrency"])}`,
    textOf(worker["completed"]),
    textOf(worker["failed"]),
    Array.isArray(worker["labels"]) ? worker["labels"].map(textOf).join(",") : "",
    known(worker["pid"]),
  ]);
  return table(COLUMNS, rows);
}

/** A node that fell silent before the leader was elected has told it neither slots nor process. */
const known = (figure: unknown): string => (figure === 0 ? "?" : textOf(figure));
