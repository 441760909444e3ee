// What a submission is answered with: the task, and the receipt that says how safe it is.
import { isDeepStrictEqual } from "node:util";
import { present } from "../../rpc/calls/answers.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { openTaskJson } from "../../contract/resources/task.js";
import { payloadText } from "../../wire/payload.js";

/**
 * JSON text of the submitted task with its `durability`, and with `differs` where an earlier task is the answer that
 * is for something else. Every answer comes after the entry was synced by a quorum: there is no weaker level.
 */
export function submittedJson(
  { task: given, created, index }: SubmitTaskResponse,
  asked: SubmitTaskRequest,
): string {
  const task = present(given);
  const differs = created ? [] : differences(task, asked);
  const warning = differs.length === 0 ? "" : `,"differs":${JSON.stringify(differs)}`;
  return `${openTaskJson(task)},"durability":{"level":"quorum","index":${index}}${warning}${runAtWarning(asked)}}`;
}

/** September 2001. Dates written as digits (20300131, 203001311200) and delays (60000) are below it. */
const MIN_PLAUSIBLE_RUN_AT_MS = 1e12;

/** Such values are valid timestamps, so they cannot be rejected. Zero is a common way to say "now". */
function runAtWarning({ runAtMs = 0 }: SubmitTaskRequest): string {
  if (runAtMs === 0 || runAtMs >= MIN_PLAUSIBLE_RUN_AT_MS) return "";
  const warning =
    `runAt was read as ${new Date(runAtMs).toISOString()}, so the task is due immediately; ` +
    "write a date as 2030-01-31T00:00Z, or use delayMs for a delay";
  return `,"warnings":${JSON.stringify([warning])}`;
}

/** Of what says what a task is to do, and never changes. */
function differences(task: Task, asked: SubmitTaskRequest): ("type" | "data")[] {
  const differs: ("type" | "data")[] = [];
  if (task.type !== asked.type) differs.push("type");
  if (task.payloadHidden !== true && !isSameJson(task.data, payloadText(asked.data)))
    differs.push("data");
  return differs;
}

/** Members of an object may come in any order. Empty text means null, as on the wire. */
function isSameJson(one: string, other: string): boolean {
  if (one === other) return true;
  return isDeepStrictEqual(JSON.parse(one || "null"), JSON.parse(other || "null"));
}
