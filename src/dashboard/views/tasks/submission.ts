// Builds the body of `POST /tasks` from the submit form's fields, and those fields from a task.
import { copyOfJob } from "../../../contract/jobs.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { parseDurationField, fieldText, parseJsonField } from "../form-fields.js";
import { formatExactDuration } from "../../../contract/input/duration.js";
import { valueAt } from "../../../contract/presentation.js";

/**
 * The fields other than type and data. Each name is a path in the body of `POST /tasks`
 * (docs/reference/http-api.md).
 */
export const OPTIONS = [
  { name: "queue", title: "Queue", hint: "default" },
  { name: "priority", title: "Priority", hint: "0 to 9, high, normal or low" },
  { name: "delayMs", title: "Delay", hint: "none; 500ms, 10s, 1h30m", isDuration: true },
  { name: "maxAttempts", title: "Maximum attempts", hint: "as configured", isNumber: true },
  { name: "timeoutMs", title: "Timeout", hint: "none; 500ms, 10s, 1h30m", isDuration: true },
  { name: "concurrencyKey", title: "Concurrency key", hint: "a tenant or account" },
  { name: "uniqueKey", title: "Unique key", hint: "one unfinished task per key" },
  { name: "idempotencyKey", title: "Idempotency key", hint: "deduplicates submissions" },
  {
    name: "keyScope",
    title: "Key scope",
    hint: "default: type",
    choices: ["type", "queue", "mesh"],
  },
  { name: "debounce.key", title: "Debounce key", hint: "merges submissions" },
  {
    name: "debounce.delayMs",
    title: "Debounce delay",
    hint: "after the latest one: 2s",
    isDuration: true,
  },
  {
    name: "debounce.maxDelayMs",
    title: "Maximum debounce delay",
    hint: "none; after the first one: 30s",
    isDuration: true,
  },
  {
    name: "retention.completedMs",
    title: "Keep if completed",
    hint: "as configured; 0, 1h, 30d",
    isDuration: true,
  },
  {
    name: "retention.deadMs",
    title: "Keep if dead or cancelled",
    hint: "as configured; 0, 1h, 30d",
    isDuration: true,
  },
  { name: "after", title: "Runs after", hint: "comma-separated task IDs", isList: true },
  {
    name: "onDependencyFailure",
    title: "If one of those fails",
    hint: "default: cancel",
    choices: ["cancel", "run"],
  },
  { name: "deadlineMs", title: "Deadline", hint: "none; from now: 1h", isDuration: true },
  { name: "requires", title: "Required labels", hint: "comma-separated", isList: true },
  { name: "backoff", title: "Backoff", hint: '{"type":"fixed","delayMs":500}', isJson: true },
  { name: "uses", title: "Named limits", hint: '{"llm":900}', isJson: true },
  { name: "onDead", title: "If it dies, submit", hint: "a task type" },
  { name: "metadata", title: "Metadata", hint: '{"order":"1042"}', isJson: true },
] as const;

type Option = (typeof OPTIONS)[number];

/** A BullMQ or Celery job has a name and data of its own. */
export function nameOf({
  type,
  job,
}: {
  type: string;
  job?: { name: string } | undefined;
}): string {
  return job?.name || type;
}

export function dataOf(task: TaskJson): unknown {
  return (task.job ?? task).data;
}

/**
 * The text of a field in a copy of the task. A copy starts now, and lacks the keys that would return the original
 * instead.
 */
export function copiedText(task: TaskJson, option: Option): string {
  const copy = {
    ...task,
    idempotencyKey: null,
    deadlineMs: task.deadlineAt && Date.parse(task.deadlineAt) - Date.parse(task.createdAt),
    after: task.after.filter((id) => task.waitsFor.includes(id)),
    ...(task.finishedAt === null && { uniqueKey: null, debounce: null }),
    ...(task.job && { uniqueKey: null, metadata: null }),
    ...(task.payloadHidden && { metadata: null }),
  };
  if (option.name === "onDependencyFailure" && copy.after.length === 0) return "";
  if (option.name === "keyScope" && copy.uniqueKey === null) return "";
  const value = valueAt(copy, option.name);
  if (value === null || value === undefined) return "";
  if ("isDuration" in option) return formatExactDuration(value as number);
  if (Array.isArray(value)) return value.join(", ");
  return typeof value === "string" ? value : JSON.stringify(value).replace(/^{}$/, "");
}

/** Example data for the built-in types, used if no such task was submitted yet. */
export const EXAMPLES: Readonly<Record<string, unknown>> = {
  process: "Hello World",
  sleep: { ms: 1_000 },
  fail: { times: 1 },
  cpu: { ms: 100 },
};

/** @throws Error with a user-facing message if the data is not valid JSON */
export function submissionOf(fields: FormData, original?: TaskJson): Record<string, unknown> {
  const textOf = (name: string): string => fieldText(fields, name);
  const data = parseJsonField("data", textOf("data"));
  const body: Record<string, unknown> = {
    type: textOf("type"),
    data,
  };
  for (const option of OPTIONS) {
    const text = textOf(option.name);
    if (text === "") continue;
    const [outer = "", inner] = option.name.split(".");
    // Spaces are part of a key.
    const copied = original && copiedText(original, option);
    const value = valueOf(option, copied?.trim() === text ? copied : text);
    body[outer] =
      inner === undefined ? value : { ...(body[outer] as object | undefined), [inner]: value };
  }
  if (original?.job)
    body["data"] = copyOfJob({ ...original, maxAttempts: body["maxAttempts"] }, data);
  return body;
}

function valueOf(option: Option, text: string): unknown {
  if ("isJson" in option) return parseJsonField(option.name, text);
  if ("isList" in option) return text.split(/[\s,]+/).filter((id) => id !== "");
  if ("isDuration" in option) return parseDurationField(option.title, text);
  // Send a non-number unchanged: the gateway's error names the field and the fix.
  const isNumber = "isNumber" in option || option.name === "priority";
  return isNumber && /^\d+$/.test(text) ? Number(text) : text;
}
