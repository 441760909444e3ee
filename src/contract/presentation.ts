// Rules for what the CLI, the dashboard and error messages show. This module must run in a browser.
import type { KeyJson } from "./resources/limit.js";
import type { AttemptJson, TaskJson } from "./resources/task.js";
import type { STOPPED_ERROR } from "./workflow/journal.js";

/** The filter parameters of `GET /tasks`. */
export const TASK_FILTERS = [
  "id",
  "status",
  "type",
  "queue",
  "worker",
  "concurrencyKey",
  "uniqueKey",
  "debounceKey",
  "idempotencyKey",
  "parent",
  "from",
  "to",
  "finishedFrom",
  "finishedTo",
  "waitingFor",
  "jobId",
  "jobName",
  "error",
  "group",
  "q",
] as const;

/** No task has this ID. A search for it only returns how far back the records reach. */
export const NO_TASK_ID = "0".repeat(26);

/** Keeps one kind of problem from pushing the others off the screen. `problems` is grouped by kind. */
export function limitPerKind<T extends { kind: string }>(problems: readonly T[], max: number): T[] {
  return problems.filter(({ kind }, at) => problems[at - max]?.kind !== kind);
}

/** The value at a dotted path, such as "retention.deadMs". */
export function valueAt(root: unknown, path: string): unknown {
  let value = root;
  for (const name of path.split(".")) value = (value as Record<string, unknown> | null)?.[name];
  return value;
}

/** The minimum number of entries that a log bar covers, and the factor by which that grows when a node lags. */
const MIN_ENTRIES = 32;
const GROWTH_FACTOR = 4;

interface LogPositions {
  readonly nodes: readonly { readonly state: string; readonly log: { readonly applied: number } }[];
  readonly redis: { readonly appliedIndex: number | null };
}

/** Grows in steps, so that the scale does not change with each entry. Inactive nodes are ignored. */
export function entriesShown({ nodes, redis }: LogPositions, newest: number): number {
  const applied = nodes.filter(({ state }) => state === "active").map(({ log }) => log.applied);
  const maxLag = newest - Math.min(newest, ...applied, redis.appliedIndex ?? newest);
  let entries = MIN_ENTRIES;
  while (entries * 0.8 < maxLag) entries *= GROWTH_FACTOR;
  return entries;
}

/** Qualifies the count of a bulk cancellation, if some of its tasks have yet to run their undos. */
export function rollingBackSuffix(count: number): string {
  return count === 0 ? "" : ` (${count} still rolling back)`;
}

/** A task's state for display. */
export function shownStatus({ status, stopped }: Pick<TaskJson, "status" | "stopped">): string {
  return stopped === true ? "stopped" : status;
}

/** Whether a rule has stopped the task. Its error then has the remedy, and the SDK's own stack trace. */
export function hasStopError({ error }: Pick<TaskJson, "error">): boolean {
  return error?.name === ("TaskStoppedError" satisfies typeof STOPPED_ERROR);
}

/** An attempt's outcome for display. A worker reports the end of a rollback as a suspension. */
export function shownOutcome({ rollback, fence }: TaskJson, attempt: AttemptJson): string {
  return rollback?.state === "finished" && attempt.fence === fence
    ? "rolled_back"
    : attempt.outcome;
}

/** The local date and a space, to precede a time of day: "2030-01-31 ". Empty for today. */
export function datePrefix(atMs: number, nowMs = Date.now()): string {
  const dateOf = (ms: number): string =>
    new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
  return dateOf(atMs) === dateOf(nowMs) ? "" : `${dateOf(atMs)} `;
}

/** Makes text one argument of a shell command. */
export function shellQuote(text: string): string {
  return `'${text.replaceAll("'", String.raw`'\''`)}'`;
}

/** A key's settings in one queue, or for all queues together if `queue` is null. */
export type KeyRow = Omit<KeyJson, "queues"> & { readonly queue: string | null };

/** The row for all queues is omitted if only the others have settings. */
export function keyRowsOf({ queues, ...total }: KeyJson): KeyRow[] {
  const rows = queues.map((settings) => ({ ...settings, key: total.key }));
  const hasSettings = total.paused || (total.concurrency ?? total.rate ?? total.weight) !== null;
  return hasSettings || rows.length === 0 ? [{ ...total, queue: null }, ...rows] : rows;
}
