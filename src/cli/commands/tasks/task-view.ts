// Formats tasks for the terminal.
import type { AttemptJson, TaskJson } from "../../../contract/resources/task.js";
import { errorLines } from "../../../contract/error-text.js";
import { debounceText, retentionText } from "../../../contract/option-text.js";
import { attemptErrorText } from "../../../contract/worker-protocol.js";
import { objectOf, objectsOf, textOf } from "../../connect/gateway-client.js";
import { truncate, formatPairs, paintStatus } from "../../terminal/output.js";
import { type Column, table, relativeTime, timeOfDay } from "../../terminal/table.js";

const MAX_CELL_LENGTH = 40;

/** Fields that are not listed with the others. The history gets a table, and warnings go to standard error. */
const OMITTED_FIELDS = ["history", "warnings"];

const TASK_COLUMNS: readonly (string | Column)[] = [
  "ID",
  { title: "TYPE", minWidth: 6 },
  "STATUS",
  { title: "QUEUE", minWidth: 6 },
  { title: "PRIORITY", narrow: { title: "PRIO" }, isOptional: true },
  { title: "ATTEMPTS", narrow: { title: "TRY" } },
  { title: "WORKER", minWidth: 6 },
  { title: "CREATED", narrow: { title: "AGE", cell: relativeTime } },
];

const ATTEMPT_COLUMNS: readonly (string | Column)[] = [
  { title: "ATTEMPT", narrow: { title: "TRY" } },
  "OUTCOME",
  { title: "WORKER", minWidth: 6 },
  "FENCE",
  { title: "STARTED", narrow: { title: "STARTED", cell: timeOfDay } },
  { title: "ERROR", minWidth: 10 },
];

export function taskTable(tasks: readonly TaskJson[]): string[] {
  const rows = tasks.map((task) => [
    textOf(task.id),
    truncate(textOf(task.type), MAX_CELL_LENGTH),
    paintStatus(textOf(task.status)),
    truncate(textOf(task.queue), MAX_CELL_LENGTH),
    textOf(task.priority),
    `${textOf(task.attempts)}/${textOf(task.maxAttempts)}`,
    textOf(task.workerId),
    textOf(task.createdAt),
  ]);
  return table(TASK_COLUMNS, rows);
}

/** Formats every known field of one task. */
export function taskDetails(task: TaskJson): string[] {
  const fields = Object.entries(task).filter(
    ([name, value]) => !OMITTED_FIELDS.includes(name) && textOf(value) !== "",
  );
  const { debounce, retention } = task;
  const formatted: Readonly<Record<string, string | undefined>> = {
    status: paintStatus(textOf(task.status)),
    debounce: debounce && `${textOf(debounce.key)} (${debounceText(debounce)})`,
    retention: retention && retentionText(retention),
    progressData: textOf(task.progressData),
  };
  const rows = fields.map(([name, value]) => [name, formatted[name] ?? valueText(value)] as const);
  return [...formatPairs(rows), ...causeLines(task), ...historyLines(task)];
}

function causeLines({ error }: TaskJson): string[] {
  if (error?.code === undefined && error?.causes === undefined) return [];
  return ["", ...errorLines(error).map(textOf)];
}

function historyLines(task: TaskJson): string[] {
  const attempts = objectsOf(task.history);
  if (attempts.length === 0) return [];
  const rows = attempts.map((attempt) => [
    textOf(attempt.attempt),
    textOf(attempt.outcome),
    textOf(attempt.workerId),
    textOf(attempt.fence),
    textOf(attempt.startedAt),
    truncate(textOf(attemptErrorText(attempt)), MAX_CELL_LENGTH),
  ]);
  return ["", ...table(ATTEMPT_COLUMNS, rows), ...stackLines(attempts)];
}

/** The stack trace of the last attempt that has one. */
function stackLines(attempts: readonly AttemptJson[]): string[] {
  const failed = attempts.findLast((attempt) => textOf(attempt.stack) !== "");
  if (failed === undefined) return [];
  const lines = textOf(failed.stack).split("\n");
  return ["", `attempt ${textOf(failed.attempt)} failed with`, ...lines];
}

function valueText(value: unknown): string {
  const { message } = objectOf(value);
  return textOf(message === undefined ? value : message);
}
