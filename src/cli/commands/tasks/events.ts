// `taskmesh events`: prints the mesh's events until Ctrl+C. After losing the gateway, it reconnects and resumes
// after the last event shown.
import type { Command } from "commander";
import type { CLUSTER_EVENT } from "../../../contract/resources/cluster.js";
import type { JsonOf } from "../../../contract/resources/fields.js";
import type { TaskEventJson } from "../../../contract/resources/responses.js";
import { clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import {
  eventsOf,
  objectOf,
  objectsOf,
  textOf,
  queryStringOf,
} from "../../../tooling/gateway-client.js";
import { paint, print, paintStatus } from "../../terminal/output.js";
import { timeOfDay } from "../../terminal/table.js";
import { resumedEvents } from "./resumed-events.js";

interface EventsOptions extends ClientOptions {
  readonly type?: string;
  readonly queue?: string;
  readonly id?: string;
  readonly from?: string;
  readonly only?: string;
}

export function eventsCommand(): Command {
  return clientCommand("events", "stream events until Ctrl+C")
    .option("--type <type>", "filter by task type")
    .option("--queue <name>", "filter by queue")
    .option("--id <ids>", "filter by task: ID,ID")
    .option("--from <index>", "start at this log index instead of now")
    .choice("--only <kind>", "filter by kind of event", ["task", "cluster"])
    .action(follow);
}

async function follow(options: EventsOptions): Promise<void> {
  const gateway = gatewayOf(options);
  const { type, queue, from, only } = options;
  const path = `/events${queryStringOf({ type, queue, id: options.id, from, only })}`;
  const messages = resumedEvents((lastId = "") => eventsOf(gateway, path, lastId));
  for await (const { event, data } of messages) {
    if (event !== undefined) printEvent(event, objectOf(JSON.parse(data)), options.json === true);
  }
}

function printEvent(event: string, data: object, isJson: boolean): void {
  if (isJson) print(JSON.stringify({ event, ...data }));
  else if (event === "task") print(taskLine(data as TaskEventJson));
  else if (event === "cluster") print(clusterLine(data as JsonOf<typeof CLUSTER_EVENT>));
  else if ("oldestIndex" in data) {
    print(
      paint("yellow", `events before entry ${textOf(data.oldestIndex)} are no longer retained`),
    );
  }
}

// Formats a task event, such as "12:00:00.004 01JD… process running n2 attempt 1".
function taskLine(task: TaskEventJson): string {
  const time = timeOfDay(textOf(task.at)) + textOf(task.at).slice(19, 23);
  const worker = textOf(task.workerId);
  const attempt = textOf(task.attempt);
  const parts = [
    paint("dim", time),
    textOf(task.id),
    paintStatus(textOf(task.status).padEnd(9)),
    textOf(task.type),
    worker,
    attempt === "" ? "" : paint("dim", `attempt ${attempt}`),
    endText(task.ended),
  ];
  return parts.filter((part) => part !== "").join("  ");
}

// Formats how an attempt ended: its number, its outcome and its error, if any.
function endText(ended: TaskEventJson["ended"]): string {
  if (!ended) return "";
  const [attempt, outcome, error] = [ended.attempt, ended.outcome, ended.error].map(textOf);
  return paint("yellow", `attempt ${attempt} ${outcome}${error === "" ? "" : `: ${error}`}`);
}

// Formats a cluster event, such as "12:00:00.004 term 7 leader n1 n1 active n2 lost redis down".
function clusterLine(cluster: JsonOf<typeof CLUSTER_EVENT>): string {
  const leader = textOf(cluster.leader?.id);
  const redisProblem = cluster.redis.connected ? textOf(cluster.redis.error) : "down";
  const members = objectsOf(cluster.members).map(
    (member) => `${textOf(member.id)} ${paintStatus(textOf(member.state))}`,
  );
  const parts = [
    paint("dim", new Date().toISOString().slice(11, 23)),
    `term ${textOf(cluster.term)}`,
    leader === "" ? paint("red", "no leader") : `leader ${leader}`,
    ...members,
    redisProblem === "" ? "" : paint("yellow", `redis ${redisProblem}`),
  ];
  return parts.filter((part) => part !== "").join("  ");
}
