// Which tasks a command means: the options are those of GET /tasks.
import type { Command } from "commander";
import { dateTime } from "../../context.js";

export interface TaskFilterOptions {
  readonly status?: string;
  readonly type?: string;
  readonly queue?: string;
  readonly worker?: string;
  readonly from?: string;
  readonly to?: string;
  readonly search?: string;
  readonly error?: string;
  readonly group?: string;
}

/** Adds them to a command. */
export function withTaskFilter(command: Command): Command {
  return command
    .option("--status <list>", "scheduled, pending, running, completed, dead, cancelled")
    .option("--type <list>", "filter by task types (comma-separated)")
    .option("--queue <list>", "filter by queues (comma-separated)")
    .option("--worker <list>", "filter by the node of the latest attempt (comma-separated)")
    .option("--from <date>", "submitted at this time or later", dateTime("--from"))
    .option("--to <date>", "submitted before this time", dateTime("--to"))
    .option("--search <text>", "match an ID or key, or search data, errors and keys for this text")
    .option("--error <text>", "filter by error text")
    .option("--group <group>", "filter by dead-letter group (see taskmesh dead-letters groups)");
}

/** Names and values as the gateway takes them. */
export function filterOf({ search, ...options }: TaskFilterOptions): Record<string, string> {
  const { status, type, queue, worker, from, to, error, group } = options;
  const all = { status, type, queue, worker, from, to, error, group, q: search };
  return Object.fromEntries(
    Object.entries(all).filter((entry): entry is [string, string] => entry[1] !== undefined),
  );
}
