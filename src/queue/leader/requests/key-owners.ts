// Decides whether a submission may resolve to the task that holds its key. See also owners.lua.
import { QueueError } from "../../../contract/errors.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResult } from "../../../gen/mesh/v1/task_service.js";

export type KeyHolder = Pick<TaskDefinition, "id" | "queue" | "concurrencyKey" | "idempotencyKey">;

export function isForeign(submitted: TaskDefinition, holder: KeyHolder): boolean {
  const isSameOwner =
    holder.queue === submitted.queue && holder.concurrencyKey === submitted.concurrencyKey;
  return submitted.exclusiveKeys === true && holder.id !== submitted.id && !isSameOwner;
}

/** The message reveals nothing about the holder. */
export function foreignKeyError(submitted: TaskDefinition, holder?: KeyHolder): QueueError {
  const field = matchedField(submitted, holder);
  const message =
    `this ${field} belongs to a task with another queue or concurrencyKey: add the tenant or application to the key, ` +
    'or set keyScope to "queue" or "mesh" to share that task';
  return new QueueError("key_reused", message, { field });
}

/**
 * @param request the submission, which names the task whose handler has sent it
 * @throws QueueError "key_reused"
 */
export function requireMatchable(
  submitted: TaskDefinition,
  request: SubmitTaskRequest | undefined,
  holder: KeyHolder | undefined,
): void {
  if (holder === undefined) return;
  if (isForeign(submitted, holder)) throw foreignKeyError(submitted, holder);
  // A debounced task that has started gets a follow-up.
  if (submitted.debounce !== undefined && submitted.idempotencyKey === "") return;
  if (holder.id !== (request?.writer?.taskId ?? submitted.parent)) return;
  const field = matchedField(submitted, holder);
  const message =
    `this ${field} belongs to the task that submits it, so nothing new would run: give a successor a key of its own, ` +
    "such as one with a counter, or snooze the task to run it again";
  throw new QueueError("key_reused", message, { field });
}

export function holderOf(result: SubmitTaskResult | undefined): KeyHolder | undefined {
  const outcome = result?.outcome;
  return outcome?.$case === "submitted" ? outcome.value.task : undefined;
}

function matchedField(submitted: TaskDefinition, holder: KeyHolder | undefined): string {
  const { idempotencyKey, uniqueKey, debounce } = submitted;
  if (idempotencyKey !== "" && idempotencyKey === holder?.idempotencyKey) return "idempotencyKey";
  if (debounce !== undefined) return "debounce.key";
  return uniqueKey === "" ? "idempotencyKey" : "uniqueKey";
}
