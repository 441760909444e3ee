// Rules that depend only on a task's definition, so that every node reaches the same result.
import { keysNotSupported } from "../../contract/input/concurrency-keys.js";
import { notUpgraded, TASK_CONTROL_SINCE } from "../../contract/input/mesh-versions.js";
import { KeyScope, type TaskDefinition } from "../../gen/mesh/v1/task.js";
import { QueueError } from "../../contract/errors.js";
import {
  ADOPTION_SINCE,
  DESCENDANTS_SINCE,
  TASK_RELATIONS_SINCE,
  KEYS_SINCE,
  METADATA_SINCE,
} from "./mesh-version.js";
import type { Change, SubmitChange, TaskRef } from "../../gen/mesh/v1/transaction.js";

/** How long an idempotency key refers to the task submitted with it. */
export const IDEMPOTENCY_WINDOW_MS = 24 * 60 * 60 * 1000;

/** A newly started mesh learns the versions of its nodes within this time. */
const RETRY_AFTER_MS = 1_000;

const MAX_DEPENDENCIES_BEFORE_FAMILY = 100;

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

/**
 * Adapts a definition to the mesh version, because older members would drop newer fields. Until they are
 * supported, a parent is omitted and metadata is rejected.
 * @param version the active mesh version
 * @throws QueueError "not_upgraded"
 */
export function adaptToMeshVersion(definition: TaskDefinition, version: number): TaskDefinition {
  if (version < TASK_CONTROL_SINCE) {
    for (const field of ["debounce", "retention", "keyScope"] as const) {
      if (definition[field] !== undefined) throw notUpgraded(field, TASK_CONTROL_SINCE);
    }
  }
  if (version < KEYS_SINCE && definition.concurrencyKey !== undefined) {
    throw keysNotSupported("concurrencyKey");
  }
  if (
    version < TASK_RELATIONS_SINCE &&
    (definition.holdsDependencies ?? definition.joinsParent) === true
  ) {
    if (definition.after.length > MAX_DEPENDENCIES_BEFORE_FAMILY) {
      throw familyNotSupported(
        "after",
        `after with more than ${MAX_DEPENDENCIES_BEFORE_FAMILY} tasks`,
      );
    }
    return adaptToMeshVersion(
      {
        ...definition,
        holdsDependencies: undefined,
        keepsResults: undefined,
        joinsParent: undefined,
        adoptsWithin: undefined,
      },
      version,
    );
  }
  if (version >= TASK_RELATIONS_SINCE && definition.joinsParent === true) {
    const adopts = version >= ADOPTION_SINCE && definition.uniqueKey !== "";
    return {
      ...definition,
      adoptsDuplicate: adopts || undefined,
      adoptsWithin: adopts ? definition.adoptsWithin : undefined,
      joinsAncestors: version >= DESCENDANTS_SINCE || undefined,
    };
  }
  if (version >= METADATA_SINCE) return definition;
  if (Object.keys(definition.metadata).length === 0) return { ...definition, parent: "" };
  const message = "metadata requires every node to support it: upgrade the other nodes, or omit it";
  throw new QueueError("not_upgraded", message, {
    field: "metadata",
    retryAfterMs: RETRY_AFTER_MS,
  });
}

export function familyNotSupported(field: string, feature: string = field): QueueError {
  const message = `${feature} requires mesh version ${TASK_RELATIONS_SINCE}: upgrade and start every node`;
  return new QueueError("not_upgraded", message, { field, retryAfterMs: RETRY_AFTER_MS });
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
    if (kind?.$case === "branch") changedTasksOf(kind.value.changes, found);
    else if (kind?.$case === "cancel") found.push(kind.value);
    else if ((kind?.$case === "edit" || kind?.$case === "delete") && kind.value.task)
      found.push(kind.value.task);
  }
  return found;
}
