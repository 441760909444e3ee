// `taskmesh job-schedulers`: lists the job schedulers of BullMQ.
import type { Command } from "commander";
import { formatExactDuration } from "../../../contract/input/duration.js";
import type { JobSchedulerJson, JobSchedulerPage } from "../../../contract/resources/task.js";
import { objectsOf, queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { print, printJson } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";

const COLUMNS = ["QUEUE", "ID", "NAME", "WHEN", "JOBS", "NEXT", "OUTCOME"];

export function jobSchedulersCommand(): Command {
  return clientCommand("job-schedulers", "list the job schedulers of BullMQ")
    .option("--queue <name>", "filter by queue")
    .action(listSchedulers);
}

async function listSchedulers(options: ClientOptions & { readonly queue?: string }): Promise<void> {
  const gateway = gatewayOf(options);
  let schedulers: JobSchedulerJson[] = [];
  let cursor: string | undefined;
  do {
    const path = `/job-schedulers${queryStringOf({ queue: options.queue, cursor })}`;
    const page = await callGateway<JobSchedulerPage>(gateway, path);
    schedulers = schedulers.concat(objectsOf(page.schedulers));
    cursor = page.nextCursor ?? undefined;
  } while (cursor !== undefined);
  if (options.json === true) printJson({ schedulers });
  else if (schedulers.length === 0) print("no job schedulers");
  else for (const line of table(COLUMNS, schedulers.map(rowOf))) print(line);
}

function rowOf({ cron, everyMs, timeZone, ...one }: JobSchedulerJson): string[] {
  const when = everyMs ? `every ${formatExactDuration(everyMs)}` : `${cron} ${timeZone ?? ""}`;
  const dead = one.runs.filter(({ outcome }) => outcome === "dead").length;
  const outcome =
    one.runs.length === 0
      ? ""
      : `${one.failing ? "failing: " : ""}${dead} of ${one.runs.length} dead`;
  return [one.queue, one.id, one.name, when.trim(), one.iterations, one.nextRunAt, outcome].map(
    textOf,
  );
}
