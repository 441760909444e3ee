// The stored definition of a listed task does not repeat its external ID or its queue. The rest of
// the run state has both.
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import { payloadText } from "../../../wire/payload.js";

/** Stands for the external ID. Neither JSON text nor a key contains this character. */
const EXTERNAL_ID = "\u0001";

/** @param task with its data only if that is stored in the definition */
export function abbreviated(task: TaskDefinition, externalId: string): TaskDefinition {
  return {
    ...task,
    queue: "",
    data: payloadText(task.data).replaceAll(externalId, EXTERNAL_ID),
    uniqueKey: task.uniqueKey.replaceAll(externalId, EXTERNAL_ID),
  };
}

/** Only an abbreviated definition has no queue. */
export function isAbbreviated({ queue }: TaskDefinition): boolean {
  return queue === "";
}

export function expandedText(text: string, externalId: string): string {
  return text.split(EXTERNAL_ID).join(externalId);
}

export function expanded(task: TaskDefinition, queue: string, externalId: string): TaskDefinition {
  const expand = (text: string): string => expandedText(text, externalId);
  return {
    ...task,
    queue,
    data: expand(payloadText(task.data)),
    uniqueKey: expand(task.uniqueKey),
  };
}
