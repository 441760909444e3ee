// Compares a submission with the existing task that its key returned.
import type { Task } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { payloadText } from "../../wire/payload.js";
import { jsonDigest } from "../input/json-digest.js";

export type Difference = "type" | "queue" | "data";

/**
 * Returns the fields that differ. A debounced submission has replaced the task's data, so its data is not
 * compared.
 */
export function differences(task: Task, submitted: SubmitTaskRequest): Difference[] {
  const fields: Difference[] = [];
  if (task.type !== submitted.type) fields.push("type");
  if (submitted.queue !== "" && task.queue !== submitted.queue) fields.push("queue");
  const isComparable = task.payloadHidden !== true && submitted.debounce === undefined;
  if (isComparable && !isSameJson(task.data, payloadText(submitted.data))) fields.push("data");
  return fields;
}

/** Ignores the order of object members. Empty text means null, as on the wire. */
function isSameJson(one: string, other: string): boolean {
  return one === other || jsonDigest(one || "null") === jsonDigest(other || "null");
}
