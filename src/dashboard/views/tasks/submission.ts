// What the form submits: the body of `POST /tasks`, made from its fields.
import { DURATION_RULE, parseDurationMs } from "../../../contract/input/duration.js";
import { parseFormJson } from "../form-json.js";

/** Fields beside type and data, each as `POST /tasks` names it (docs/reference/http-api.md). */
export const OPTIONS = [
  { name: "queue", title: "Queue", hint: "default" },
  { name: "priority", title: "Priority", hint: "0 to 9, high, normal or low" },
  { name: "delayMs", title: "Delay in ms", hint: "none; 500, 10s, 1h30m", isDuration: true },
  { name: "maxAttempts", title: "Maximum attempts", hint: "as configured", isNumber: true },
  { name: "timeoutMs", title: "Timeout in ms", hint: "none; 500, 10s, 1h30m", isDuration: true },
  { name: "concurrencyKey", title: "Concurrency key", hint: "a tenant or account" },
  { name: "uniqueKey", title: "Unique key", hint: "one unfinished task per key" },
  { name: "idempotencyKey", title: "Idempotency key", hint: "deduplicates submissions" },
  { name: "after", title: "Runs after", hint: "comma-separated task IDs" },
] as const;

/** Data for the types that every node has, where none was submitted yet. */
export const EXAMPLES: Readonly<Record<string, unknown>> = {
  process: "Hello World",
  sleep: { ms: 1_000 },
  fail: { times: 1 },
  cpu: { ms: 100 },
};

/** @throws Error in words for people, where the data is no JSON */
export function submissionOf(fields: FormData): Record<string, unknown> {
  const textOf = (name: string): string => {
    const value = fields.get(name);
    return typeof value === "string" ? value.trim() : "";
  };
  const body: Record<string, unknown> = { type: textOf("type"), data: dataOf(textOf("data")) };
  for (const option of OPTIONS) {
    const text = textOf(option.name);
    if (text === "") continue;
    body[option.name] = valueOf(option, text);
  }
  return body;
}

function valueOf(option: (typeof OPTIONS)[number], text: string): unknown {
  if (option.name === "after") return text.split(/[\s,]+/).filter((id) => id !== "");
  if ("isDuration" in option) {
    const ms = parseDurationMs(text, "ms");
    if (ms === undefined) throw new Error(`${option.title} ${DURATION_RULE}.`);
    return ms;
  }
  // What is no number is sent as it is: the gateway's refusal names field and remedy.
  const isNumber = "isNumber" in option || option.name === "priority";
  return isNumber && /^\d+$/.test(text) ? Number(text) : text;
}

function dataOf(text: string): unknown {
  if (text === "") return null;
  try {
    return parseFormJson("data", text);
  } catch (error) {
    if (error instanceof RangeError) throw error;
    const reason = error instanceof Error ? error.message : String(error);
    throw new Error(
      `The data is not valid JSON: ${reason}. Put strings in quotes: "Hello World".`,
      {
        cause: error,
      },
    );
  }
}
