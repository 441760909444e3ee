// `taskmesh stream`: prints a task's live output until it finishes. After losing the gateway, it resumes.
import type { Command } from "commander";
import type { StreamItem } from "../../../contract/resources/stream-item.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { eventsOf, NotFoundError, queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import { clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { paint, print, printError } from "../../terminal/output.js";
import { resumedEvents } from "./resumed-events.js";
import { callTask, ID_HELP } from "./task-call.js";

interface StreamOptions extends ClientOptions {
  readonly after?: string;
  readonly descendants?: true;
}

export function streamCommand(): Command {
  return clientCommand("stream", "print a task's live output until it finishes")
    .argument("<id>", ID_HELP)
    .option("--descendants", "include the output of its descendants")
    .option("--after <cursor>", "start after this item; --json shows the cursors")
    .addHelpText("after", "\nChunks go to standard output, and other items to standard error.")
    .action(follow);
}

async function follow(taskOrJobId: string, options: StreamOptions): Promise<void> {
  const { id } = await callTask<TaskJson>(options, taskOrJobId, "");
  const gateway = gatewayOf(options);
  const printItem = options.json === true ? undefined : itemPrinter(options.descendants === true);
  const descendants = options.descendants && "true";
  const messages = resumedEvents(
    (after = options.after) =>
      eventsOf(gateway, `/tasks/${id}/stream${queryStringOf({ after, descendants })}`, ""),
    (error) => error instanceof NotFoundError,
  );
  for await (const { event, data } of messages) {
    if (event === "end") return;
    if (printItem === undefined) print(data);
    else printItem(JSON.parse(data) as StreamItem);
  }
}

/** Strings are joined, as the parts of a text. With several tasks, each chunk has a line that names its task. */
function itemPrinter(namesTask: boolean): (item: StreamItem) => void {
  let isInLine = false;
  const written = new Set<string>();
  return (item) => {
    const prefix = namesTask ? `${textOf(item.taskId)}  ` : "";
    const source = `${item.taskId} ${item.step}`;
    if (item.restarted && written.delete(source)) {
      if (isInLine) print();
      isInLine = false;
      const note = `${prefix}[${item.step === "" ? "the output" : textOf(item.step)} starts again]`;
      printError(paint("yellow", note, process.stderr));
    }
    if (item.type === "chunk") written.add(source);
    if (item.type === "chunk" && typeof item.chunk === "string" && !namesTask) {
      process.stdout.write(textOf(item.chunk));
      if (item.chunk !== "") isInLine = !item.chunk.endsWith("\n");
      return;
    }
    // Progress must not break a text that is being redirected.
    if (isInLine && (item.type !== "progress" || process.stdout.isTTY)) {
      print();
      isInLine = false;
    }
    if (item.type === "chunk") print(prefix + textOf(JSON.stringify(item.chunk)));
    else printError(paint("dim", `${prefix}[${noteOf(item)}]`, process.stderr));
  };
}

function noteOf(item: Exclude<StreamItem, { type: "chunk" }>): string {
  switch (item.type) {
    case "progress":
      return `progress ${textOf(item.progress)}`;
    case "status":
      return textOf(item.status);
    case "gap":
      return "some output may be missing";
  }
}
