// `taskmesh steps` and `taskmesh send-event`: inspect and wake a multi-step task.
import type { Command } from "commander";
import type { StepFailureJson, StepJson, StepPageJson } from "../../../contract/resources/step.js";
import { readStoppedStep, stepPages, type StoppedStep } from "../../../contract/retry-preview.js";
import { objectsOf, queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import {
  printLines,
  truncate,
  print,
  printJson,
  printNextCursor,
  paintStatus,
} from "../../terminal/output.js";
import { type Column, relativeTime, table } from "../../terminal/table.js";
import { parseData } from "./submit.js";
import type { ReasonJson, WhyJson } from "../../../contract/resources/why.js";

const MAX_VALUE_CHARS = 60;
const MAX_ERROR_CHARS = 200;
const RECENT_FAILURES = 10;
const REMEDY_CODES = ["stopped", "rolling_back", "rolled_back", "not_undone", "parent_rolled_back"];
const COLUMNS: readonly (string | Column)[] = [
  { title: "NAME", minWidth: 10 },
  "KIND",
  "STATUS",
  { title: "UNDO", isOptional: true },
  { title: "STARTED", narrow: { title: "AGE", cell: relativeTime } },
  { title: "VALUE", minWidth: 10 },
];

export function stepsCommand(): Command {
  return clientCommand("steps", "show a task's steps, sleeps and events, oldest first")
    .argument("<id>", "task ID")
    .option("--cursor <cursor>", "continue from a previous page")
    .action(showSteps);
}

async function showSteps(id: string, options: ClientOptions & { cursor?: string }): Promise<void> {
  const read = stepReader(id, options);
  const page = await read(queryStringOf({ cursor: options.cursor }));
  if (options.json === true) {
    printJson(page);
    return;
  }
  const rows = objectsOf(page.steps).map((step) => [
    textOf(step.name),
    textOf(step.kind),
    paintStatus(textOf(step.status)),
    textOf(step.undo),
    textOf(step.startedAt),
    truncate(valueText(step), MAX_VALUE_CHARS),
  ]);
  const failures = objectsOf(page.failures ?? []);
  if (rows.length > 0) printLines(table(COLUMNS, rows));
  else if (failures.length === 0) print("no steps");
  printLines(failureTable(failures));
  await showRemedy(id, options);
  if (page.stoppedAt !== undefined) printLines(stopLinesOf(await readStoppedStep(read)));
  printNextCursor(textOf(page.nextCursor));
}

export function stepReader(
  id: string,
  options: ClientOptions,
): (query: string) => Promise<StepPageJson> {
  return (query) =>
    callGateway(gatewayOf(options), `/tasks/${encodeURIComponent(id)}/steps${query}`);
}

/** The step at which a task has stopped, and its last failed tries. */
export async function readStepProblems(
  id: string,
  options: ClientOptions,
): Promise<Record<"stopLines" | "failureLines", string[]>> {
  // A task can be shown while its steps cannot, such as during a Redis outage.
  const read = (query: string): Promise<StepPageJson> =>
    stepReader(id, options)(query).catch(() => ({ steps: [], nextCursor: null }));
  let failures: StepFailureJson[] = [];
  let isStopped = false;
  for await (const page of stepPages(read)) {
    failures = [...failures, ...objectsOf(page.failures ?? [])].slice(-RECENT_FAILURES);
    isStopped ||= page.stoppedAt !== undefined;
  }
  const step = isStopped ? await readStoppedStep(read) : undefined;
  return { stopLines: stopLinesOf(step), failureLines: failureTable(failures) };
}

function stopLinesOf(step: StoppedStep | undefined): string[] {
  if (step === undefined) return [];
  const key = textOf(step.idempotencyKey);
  return [
    `  stopped at: ${textOf(step.name)}`,
    ...(key === "" ? [] : [`  idempotency key: ${key}`]),
  ];
}

/** Prints the failed steps of a dead task with the command that retries them, and the state of its rollback. */
export async function showRemedy(id: string, options: ClientOptions): Promise<void> {
  const path = `/tasks/${encodeURIComponent(id)}/why`;
  // Only the leader can explain a task.
  const why = await callGateway<WhyJson>(gatewayOf(options), path).catch(() => undefined);
  const reasons = objectsOf(why?.reasons ?? []).filter(
    ({ code, command }) => command !== undefined || REMEDY_CODES.includes(code),
  );
  const lines = [...reasons.map(({ message }) => textOf(message)), ...commandLines(reasons)];
  if (lines.length > 0) printLines(["", ...lines]);
}

export function commandLines(reasons: readonly ReasonJson[]): string[] {
  return reasons.flatMap(({ command }) =>
    command === undefined ? [] : `  fix the cause, then run: ${textOf(command)}`,
  );
}

function failureTable(failures: readonly StepFailureJson[]): string[] {
  if (failures.length === 0) return [];
  const rows = failures.map(({ name, attempt, error }) => [
    textOf(name),
    textOf(attempt),
    truncate(textOf(error), MAX_ERROR_CHARS),
  ]);
  return ["", ...table(["FAILED STEP", "ATTEMPT", { title: "ERROR", minWidth: 10 }], rows)];
}

function valueText(step: StepJson): string {
  if (step.status === "waiting" && step.wakeAt !== null) return `(until ${textOf(step.wakeAt)})`;
  return step.value === null ? "" : textOf(JSON.stringify(step.value));
}

export function sendEventCommand(): Command {
  return clientCommand("send-event", "send an event to a task, which may wait for it now or later")
    .argument("<id>", "task ID")
    .argument("<event>", "event name")
    .argument("[data]", "event value as JSON; plain words are sent as a string", "null")
    .option(
      "--event-id <id>",
      "queue it behind earlier events of its name; a repeated ID is ignored",
    )
    .action(sendEvent);
}

async function sendEvent(
  id: string,
  name: string,
  data: string,
  options: ClientOptions & { readonly eventId?: string },
): Promise<void> {
  const { eventId } = options;
  const path = `/tasks/${encodeURIComponent(id)}/events/${encodeURIComponent(name)}${queryStringOf({ eventId })}`;
  const response = await callGateway<{ readonly created: boolean }>(gatewayOf(options), path, {
    method: "POST",
    body: parseData(data),
  });
  if (options.json === true) printJson(response);
  else if (response.created) print(`sent ${name} to ${id}`);
  else print(`${id} already has this event`);
}
