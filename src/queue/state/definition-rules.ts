// Rules that depend only on a task's definition, so that every node reaches the same result.
import { KeyScope, type TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Change, SubmitChange, TaskRef } from "../../gen/mesh/v1/transaction.js";

/** How long an idempotency key refers to the task submitted with it. */
export const IDEMPOTENCY_WINDOW_MS = 24 * 60 * 60 * 1000;

/** When the task becomes dead unless it has completed, in milliseconds since the epoch. 0 means never. */
export function deadlineAtMs({
  createdAtMs,
  deadlineMs,
}: Pick<TaskDefinition, "createdAtMs" | "deadlineMs">): number {
  return deadlineMs === 0 ? 0 : createdAtMs + deadlineMs;
}

/** Whether only Redis can determine that the task is new and pending, because that depends on other tasks. */
export function dependsOnOthers(
  task: Pick<TaskDefinition, "uniqueKey" | "debounce" | "after" | "placement">,
): boolean {
  return mayMatchExisting(task) || task.after.length > 0 || task.placement?.late === true;
}

/** Whether Redis decides if the submission creates a task or returns an unfinished one. */
export function mayMatchExisting({
  uniqueKey,
  debounce,
}: Pick<TaskDefinition, "uniqueKey" | "debounce">): boolean {
  return uniqueKey !== "" || debounce !== undefined;
}

type KeyOwner = Pick<TaskDefinition, "keyScope" | "queue" | "type">;

/**
 * A unique or idempotency key as it is stored. Keys, queues and types contain no control characters, and
 * operations and resends use the prefixes 1 and 2.
 */
export function scopedKey({ keyScope, queue, type }: KeyOwner, key: string): string {
  if (keyScope === undefined || key === "") return key;
  return keyScope === KeyScope.QUEUE ? `\u0003${queue}\u0003${key}` : `\u0004${type}\u0004${key}`;
}

export function uniqueKeyOf(task: TaskDefinition): string {
  return scopedKey(task, task.uniqueKey);
}

export function idempotencyKeyOf(task: TaskDefinition): string {
  return scopedKey(task, task.idempotencyKey);
}

/** The submission that only makes its idempotency key refer to the task that its unique key has matched. */
export function keyRecordOf(task: TaskDefinition, matchedId: string): TaskDefinition {
  return { ...task, matchedId, data: "", metadata: {}, after: [], deadlineMs: 0 };
}

/** Makes a child count toward all its ancestors, and lets its parent adopt the holder of its unique key. */
export function withFamilyRules(definition: TaskDefinition): TaskDefinition {
  if (definition.joinsParent !== true) return definition;
  const adopts = definition.uniqueKey !== "";
  return {
    ...definition,
    adoptsDuplicate: adopts || undefined,
    adoptsWithin: adopts ? definition.adoptsWithin : undefined,
    joinsAncestors: true,
  };
}

/** The tasks that a list of changes may submit, in order. */
export function submissionsOf(
  changes: readonly Change[],
  found: SubmitChange[] = [],
): SubmitChange[] {
  for (const { kind } of changes) {
    if (kind?.$case === "submit") found.push(kind.value);
    else if (kind?.$case === "branch") submissionsOf(kind.value.changes, found);
  }
  return found;
}

/** The tasks that a list of changes may edit, cancel or delete. Only Redis knows whether it does. */
export function changedTasksOf(changes: readonly Change[], found: TaskRef[] = []): TaskRef[] {
  for (const { kind } of changes) {
    if (kind?.$case === "branch" || kind?.$case === "each")
      changedTasksOf(kind.value.changes, found);
    else if (kind?.$case === "cancel") found.push(kind.value);
    else if ((kind?.$case === "edit" || kind?.$case === "delete") && kind.value.task)
      found.push(kind.value.task);
  }
  return found;
}
