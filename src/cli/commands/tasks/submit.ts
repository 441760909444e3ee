// `taskmesh submit`: submits a task and optionally waits for it to finish.
import type { Command } from "commander";
import type { SubmittedTaskJson } from "../../../contract/resources/schemas.js";
import { KEY_SCOPES } from "../../../contract/resources/submission.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf, warn } from "../../context.js";
import { submissionWarnings } from "../../../contract/option-text.js";
import { jsonFaultOf } from "../../../contract/input/json-text.js";
import { ExitError, usageError } from "../../../tooling/exit.js";
import { type GatewayClient, textOf } from "../../../tooling/gateway-client.js";
import { paint, print, printOutput } from "../../terminal/output.js";
import { taskDetails } from "./task-view.js";
import { withProgress } from "../../terminal/progress.js";
import { splitList } from "../../../contract/input/text-rule.js";

interface SubmitOptions extends ClientOptions {
  readonly queue?: string;
  readonly priority?: string;
  readonly delay?: number;
  readonly runAt?: string;
  readonly maxAttempts?: number;
  readonly backoff?: string;
  readonly backoffDelay?: number;
  readonly timeout?: number;
  readonly requires?: readonly string[];
  readonly idempotencyKey?: string;
  readonly deadline?: number;
  readonly unique?: string;
  readonly keyScope?: string;
  readonly debounce?: string;
  readonly debounceDelay?: number;
  readonly debounceMaxDelay?: number;
  readonly keepCompleted?: number;
  readonly keepDead?: number;
  readonly concurrencyKey?: string;
  readonly uses?: Readonly<Record<string, number>>;
  readonly onDead?: string;
  readonly after?: readonly string[];
  readonly onDependencyFailure?: string;
  readonly metadata?: Readonly<Record<string, string>>;
  readonly wait?: number | true;
}

const TERMINAL_STATUSES = ["completed", "dead", "cancelled"];
const DEFAULT_WAIT_MS = 60_000;
/** Maximum wait per call. Longer waits use several calls. */
const MAX_WAIT_PER_CALL_MS = 10_000;

export const USES_HELP = "amount that each start takes from a named limit (repeatable)";

export function submitCommand(): Command {
  return clientCommand("submit", "submit a task")
    .argument("<type>", "task type, such as process")
    .argument("[data]", "task data as JSON; plain words are sent as a string")
    .option("--queue <name>", 'queue to submit to (default: "default")')
    .option("--priority <priority>", "high, normal, low or 0 to 9 (9 first)")
    .duration("--delay <time>", "delay before the task can run: 500ms, 10s, 5m")
    .time("--run-at <time>", "earliest start time in ISO 8601, such as 2030-01-31T12:00+01:00")
    .integer("--max-attempts <count>", "maximum number of attempts, including the first", 1, 1_000)
    .choice("--backoff <type>", "retry backoff strategy", ["exponential", "fixed"])
    .duration("--backoff-delay <time>", "delay before the first retry")
    .duration("--timeout <time>", "timeout for each attempt")
    .option("--requires <labels>", "labels that a node must have: gpu,eu", splitList)
    .option("--idempotency-key <key>", "idempotency key: submitting it again returns the same task")
    .duration("--deadline <time>", "mark the task dead if it has not completed within this time")
    .option("--unique <key>", "deduplication key: if an unfinished task has it, return that task")
    .choice(
      "--key-scope <scope>",
      "which tasks share unique and idempotency keys (default: type)",
      Object.keys(KEY_SCOPES),
    )
    .option(
      "--debounce <key>",
      "if a task with this key is waiting, replace its data and postpone it",
    )
    .duration(
      "--debounce-delay <time>",
      "with --debounce: start this long after the latest submission",
    )
    .duration(
      "--debounce-max-delay <time>",
      "with --debounce: start at most this long after the first submission",
    )
    .duration("--keep-completed <time>", "how long to keep the task if it completes")
    .duration("--keep-dead <time>", "how long to keep the task if it is dead or cancelled")
    .option("--concurrency-key <key>", "tenant or account, for the queue's per-key limits")
    .option("--uses <name=amount>", USES_HELP, parseUses)
    .option("--on-dead <type>", "type of a task to submit if this one dies")
    .option("--after <ids>", "tasks that must finish first: ID,ID", splitList)
    .choice("--on-dependency-failure <what>", "action if a dependency fails (default: cancel)", [
      "cancel",
      "run",
    ])
    .option("--metadata <key=value>", "metadata to store with the task (repeatable)", parseMetadata)
    .duration("--wait [time]", "wait for the task to finish (default: 60s)")
    .action(submit);
}

async function submit(type: string, data: string | undefined, options: SubmitOptions) {
  const gateway = gatewayOf(options);
  const submitted = await callGateway<SubmittedTaskJson>(gateway, "/tasks", {
    method: "POST",
    body: requestBody(type, data, options),
  });
  for (const warning of submissionWarnings(submitted)) warn(textOf(warning));
  const waitMs = options.wait === true ? DEFAULT_WAIT_MS : options.wait;
  const task =
    waitMs === undefined ? submitted : await waitUntilFinished(gateway, submitted, waitMs);
  printOutput(options, task, () => taskDetails(task));
  if (options.wait === undefined) {
    if (options.json !== true) print(paint("dim", `\ntaskmesh task ${textOf(task.id)}`));
    return;
  }
  const finalStatus = textOf(task.status);
  if (finalStatus === "completed") return;
  const outcomeText = TERMINAL_STATUSES.includes(finalStatus)
    ? `finished as ${finalStatus}`
    : `is still ${finalStatus}: the wait timed out`;
  throw new ExitError(`task ${textOf(task.id)} ${outcomeText}`);
}

function requestBody(type: string, data: string | undefined, options: SubmitOptions): object {
  const { backoff, backoffDelay, keepCompleted, keepDead } = options;
  return {
    type,
    data: data === undefined ? undefined : parseData(data),
    queue: options.queue,
    priority: options.priority === undefined ? undefined : parsePriority(options.priority),
    delayMs: options.delay,
    runAt: options.runAt,
    maxAttempts: options.maxAttempts,
    backoff:
      backoff === undefined && backoffDelay === undefined
        ? undefined
        : { type: backoff, delayMs: backoffDelay },
    timeoutMs: options.timeout,
    requires: options.requires,
    idempotencyKey: options.idempotencyKey,
    deadlineMs: options.deadline,
    uniqueKey: options.unique,
    keyScope: options.keyScope,
    debounce: debounceOf(options),
    retention:
      keepCompleted === undefined && keepDead === undefined
        ? undefined
        : { completedMs: keepCompleted, deadMs: keepDead },
    concurrencyKey: options.concurrencyKey,
    uses: options.uses,
    onDead: options.onDead,
    after: options.after,
    onDependencyFailure: options.onDependencyFailure,
    metadata: options.metadata,
  };
}

function debounceOf(options: SubmitOptions): object | undefined {
  const { debounce: key, debounceDelay: delayMs, debounceMaxDelay: maxDelayMs } = options;
  if (key !== undefined && delayMs !== undefined) return { key, delayMs, maxDelayMs };
  if (key === undefined && delayMs === undefined && maxDelayMs === undefined) return undefined;
  throw usageError("debouncing needs both --debounce and --debounce-delay");
}

/**
 * Parses valid JSON, and returns any other text as a string.
 *
 * @throws ExitError for what looks like mistyped JSON, and for JSON that would not survive a round trip
 */
export function parseData(text: string): unknown {
  const fault = jsonFaultOf(text);
  if (fault === undefined) return JSON.parse(text);
  if (fault.kind === "syntax") {
    if (!looksLikeJson(text.trim())) return text;
    const remedy = `write JSON, such as false, 5 or {"cents": 500}; to send text, quote it as a JSON string`;
    throw usageError(`data ${fault.problem}: ${remedy}`);
  }
  throw usageError(`${["data", ...fault.path].join(".")} ${fault.problem}`);
}

/** Whether the text is a value in the notation of JSON or of another language. An empty one is usually an unset variable. */
function looksLikeJson(text: string): boolean {
  const isKeyword = /^(?:true|false|null|none|nil|undefined|nan|[+-]?inf)[,;]?$/i.test(text);
  const isNumber = !Number.isNaN(Number(text.replaceAll(/[,_]/g, "")));
  return isKeyword || isNumber || /^[[{"'“‘]/.test(text);
}

/** @throws ExitError if the text is not key=value */
function parseMetadata(
  text: string,
  previous: Readonly<Record<string, string>> = {},
): Readonly<Record<string, string>> {
  const [key = ""] = text.split("=", 1);
  if (key === "" || key === text) {
    throw usageError(`--metadata must be key=value, not ${JSON.stringify(text)}`);
  }
  return { ...previous, [key]: text.slice(key.length + 1) };
}

/** @throws ExitError if the text is not name=amount, or repeats a name */
export function parseUses(
  text: string,
  previous: object | false = {},
): Readonly<Record<string, number>> {
  const [, name, amount] = /^([^=]+)=(\d+)$/.exec(text) ?? [];
  if (name === undefined) throw usageError(`--uses ${text}: expected name=amount, such as llm=900`);
  const earlier = previous || {};
  if (Object.hasOwn(earlier, name)) throw usageError(`--uses names ${name} more than once`);
  return { ...earlier, [name]: Number(amount) };
}

export function parsePriority(text: string): number | string {
  return /^\d$/.test(text) ? Number(text) : text;
}

async function waitUntilFinished(
  gateway: GatewayClient,
  submitted: TaskJson,
  waitMs: number,
): Promise<TaskJson> {
  const deadlineMs = performance.now() + waitMs;
  let task = submitted;
  const id = textOf(submitted.id);
  return withProgress(`waiting for ${id} to finish`, async () => {
    while (!TERMINAL_STATUSES.includes(textOf(task.status))) {
      const remainingMs = deadlineMs - performance.now();
      if (remainingMs <= 0) break;
      const callMs = Math.min(Math.ceil(remainingMs), MAX_WAIT_PER_CALL_MS);
      const path = `/tasks/${encodeURIComponent(id)}?wait=${callMs}ms`;
      task = await gateway.call<TaskJson>(path, { waitMs: callMs });
    }
    return task;
  });
}
