// Builds the body of `POST /tasks` from the submit form's fields.
import { parseDurationField, fieldText, parseJsonField } from "../form-fields.js";

/**
 * The fields other than type and data. Each name is a path in the body of `POST /tasks`
 * (docs/reference/http-api.md).
 */
export const OPTIONS = [
  { name: "queue", title: "Queue", hint: "default" },
  { name: "priority", title: "Priority", hint: "0 to 9, high, normal or low" },
  { name: "delayMs", title: "Delay in ms", hint: "none; 500, 10s, 1h30m", isDuration: true },
  { name: "maxAttempts", title: "Maximum attempts", hint: "as configured", isNumber: true },
  { name: "timeoutMs", title: "Timeout in ms", hint: "none; 500, 10s, 1h30m", isDuration: true },
  { name: "concurrencyKey", title: "Concurrency key", hint: "a tenant or account" },
  { name: "uniqueKey", title: "Unique key", hint: "one unfinished task per key" },
  { name: "idempotencyKey", title: "Idempotency key", hint: "deduplicates submissions" },
  {
    name: "keyScope",
    title: "Key scope",
    hint: "default: mesh",
    choices: ["mesh", "queue", "type"],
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
  { name: "after", title: "Runs after", hint: "comma-separated task IDs" },
] as const;

/** Example data for the built-in types, used if no such task was submitted yet. */
export const EXAMPLES: Readonly<Record<string, unknown>> = {
  process: "Hello World",
  sleep: { ms: 1_000 },
  fail: { times: 1 },
  cpu: { ms: 100 },
};

/** @throws Error with a user-facing message if the data is not valid JSON */
export function submissionOf(fields: FormData): Record<string, unknown> {
  const textOf = (name: string): string => fieldText(fields, name);
  const body: Record<string, unknown> = {
    type: textOf("type"),
    data: parseJsonField("data", textOf("data")),
  };
  for (const option of OPTIONS) {
    const text = textOf(option.name);
    if (text === "") continue;
    const [outer = "", inner] = option.name.split(".");
    const value = valueOf(option, text);
    body[outer] =
      inner === undefined ? value : { ...(body[outer] as object | undefined), [inner]: value };
  }
  return body;
}

function valueOf(option: (typeof OPTIONS)[number], text: string): unknown {
  if (option.name === "after") return text.split(/[\s,]+/).filter((id) => id !== "");
  if ("isDuration" in option) return parseDurationField(option.title, text);
  // Send a non-number unchanged: the gateway's error names the field and the fix.
  const isNumber = "isNumber" in option || option.name === "priority";
  return isNumber && /^\d+$/.test(text) ? Number(text) : text;
}
