// Formats tasks for the terminal.
import type { TaskJson, TaskTreeJson } from "../../../contract/resources/task.js";
import { errorLines, errorSummary } from "../../../contract/error-text.js";
import { bullmqOptionsOf } from "../../../contract/jobs.js";
import { debounceText, retentionText } from "../../../contract/option-text.js";
import { attemptErrorText } from "../../../contract/worker-protocol.js";
import { objectOf, objectsOf, textOf } from "../../../tooling/gateway-client.js";
import { truncate, formatPairs, paintStatus } from "../../terminal/output.js";
import { type Column, table, relativeTime, timeOfDay } from "../../terminal/table.js";
import { hasStopError, shownOutcome } from "../../../contract/presentation.js";

const MAX_CELL_LENGTH = 40;

/** Fields that are not listed with the others. The error comes first, and the history gets a table. */
const OMITTED_FIELDS = ["error", "job", "history", "stopped"];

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
    truncate(nameOf(task), MAX_CELL_LENGTH),
    task.rollback?.state === "active"
      ? `${paintStatus(textOf(task.status))} (rollback)`
      : statusText(task),
    truncate(textOf(task.queue), MAX_CELL_LENGTH),
    task.job?.framework === "bullmq" ? "" : textOf(task.priority),
    `${textOf(task.attempts)}/${textOf(task.maxAttempts)}`,
    textOf(task.workerId),
    textOf(task.createdAt),
  ]);
  return tableWithJobs(TASK_COLUMNS, rows, tasks);
}

/** Adds a column of job IDs after the first one, if any of the tasks is a job. */
export function tableWithJobs(
  columns: readonly (string | Column)[],
  rows: readonly string[][],
  tasks: readonly TaskJson[],
): string[] {
  if (tasks.every(({ job }) => job === undefined)) return table(columns, rows);
  return table(
    // `--type` does not select a BullMQ job by the name in this column.
    columns
      .map((one) =>
        typeof one === "object" && one.title === "TYPE" ? { ...one, title: "NAME" } : one,
      )
      .toSpliced(1, 0, { title: "JOB", minWidth: 8 }),
    rows.map((row, i) => row.toSpliced(1, 0, truncate(textOf(tasks[i]?.job?.id), MAX_CELL_LENGTH))),
  );
}

type TreeTask = TaskTreeJson["tasks"][number];

export function nameOf({ job, type }: Pick<TreeTask, "job" | "type">): string {
  return textOf(job?.name) || textOf(type);
}

export function statusText({
  status,
  waitingFor,
  stopped,
}: Pick<TreeTask, "status" | "waitingFor"> & { readonly stopped?: boolean }): string {
  const detail = stopped === true ? "stopped" : waitingFor;
  return paintStatus(textOf(status)) + (detail === undefined ? "" : ` (${textOf(detail)})`);
}

/** The state in which a command has left a task. */
export function statusLine({ id, status, rollback }: TaskJson): string {
  const text =
    rollback?.state === "active"
      ? `rolling back, and becomes ${paintStatus(textOf(rollback.status))} once its undos have run`
      : paintStatus(textOf(status));
  return `${textOf(id)} is ${text}`;
}

export function treeLines({ tasks }: TaskTreeJson): string[] {
  const indents = [""];
  return tasks.map((task, i) => {
    const { depth, job, error, omitted } = task;
    const hasSibling = tasks.find((next, j) => j > i && next.depth <= depth)?.depth === depth;
    const [branch, indent] = depth === 0 ? ["", ""] : hasSibling ? ["├─ ", "│  "] : ["└─ ", "   "];
    indents[depth + 1] = `${indents[depth]}${indent}`;
    const cells = [
      textOf(task.id),
      `${indents[depth]}${branch}${nameOf(task)}`,
      statusText(task),
      job ? `${textOf(task.queue)} #${textOf(job.id)}` : textOf(task.queue),
      error && truncate(textOf(errorSummary(error)).replaceAll("\n", " "), 2 * MAX_CELL_LENGTH),
      omitted > 0 && `(${omitted} more: taskmesh tasks --parent ${textOf(task.id)})`,
    ];
    return cells.filter(Boolean).join("  ");
  });
}

/** Formats every known field of one task. @param stopLines follow its error */
export function taskDetails(task: TaskJson, stopLines: readonly string[] = []): string[] {
  const { job } = task;
  const options = job && bullmqOptionsOf(task);
  const shown = job
    ? {
        name: job.name,
        jobId: job.id,
        ...task,
        data: textOf(job.data),
        externalId: "",
        ...(options && { options, priority: "", backoff: "" }),
      }
    : task;
  const fields = Object.entries(shown).filter(
    ([name, value]) => !OMITTED_FIELDS.includes(name) && textOf(value) !== "",
  );
  const { debounce, retention } = task;
  const formatted: Readonly<Record<string, string | undefined>> = {
    status: statusText({ status: task.status, stopped: task.stopped === true }),
    debounce: debounce && `${textOf(debounce.key)} (${debounceText(debounce)})`,
    retention: retention && retentionText(retention),
    rollback: textOf(task.rollback?.state),
    progressData: textOf(task.progressData),
  };
  const rows = fields.map(([name, value]) => [name, formatted[name] ?? valueText(value)] as const);
  return [...failureLines(task, stopLines), ...formatPairs(rows), ...historyLines(task)];
}

function failureLines(task: TaskJson, stopLines: readonly string[]): string[] {
  if (!task.error) return [];
  const stack = hasStopError(task) ? [] : stackLines(task);
  return [...errorLines(task.error).map(textOf), ...stopLines, ...stack, ""];
}

function historyLines(task: TaskJson): string[] {
  const attempts = objectsOf(task.history);
  if (attempts.length === 0) return [];
  const rows = attempts.map((attempt) => [
    textOf(attempt.attempt),
    textOf(shownOutcome(task, attempt)),
    textOf(attempt.workerId),
    textOf(attempt.fence),
    textOf(attempt.startedAt),
    truncate(textOf(attemptErrorText(attempt)), MAX_CELL_LENGTH),
  ]);
  return ["", ...table(ATTEMPT_COLUMNS, rows), ...(task.error ? [] : stackLines(task))];
}

/** The stack trace of the last attempt that has one, except those of a finished rollback. */
function stackLines({ history, rollback }: TaskJson): string[] {
  const maxFence = rollback?.state === "finished" ? rollback.fence : Infinity;
  const failed = objectsOf(history).findLast(
    (attempt) => textOf(attempt.stack) !== "" && attempt.fence < maxFence,
  );
  if (failed === undefined) return [];
  const lines = textOf(failed.stack).split("\n");
  return ["", `attempt ${textOf(failed.attempt)} failed with`, ...lines];
}

function valueText(value: unknown): string {
  const { message } = objectOf(value);
  return textOf(message === undefined ? value : message);
}
