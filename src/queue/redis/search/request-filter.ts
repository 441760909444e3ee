// Validates the task filter of a request and converts it for the Redis reader.
import { requireThat } from "../../../contract/errors.js";
import { requirePlausibleTime } from "../../../contract/input/date-time.js";
import { isName, isUlid, NAME_RULE } from "../../../contract/input/identifiers.js";
import { SEARCH_LIMITS, SUBMISSION_LIMITS } from "../../../contract/input/request-limits.js";
import { isPlain, PLAIN_RULE } from "../../../contract/input/text-rule.js";
import { TRANSACTION_LIMITS } from "../../../contract/input/transaction-limits.js";
import { WAIT_REASONS } from "../../../contract/resources/task.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import {
  TaskFilter as FilterMessage,
  TaskOrder,
  TaskAction,
} from "../../../gen/mesh/v1/task_selection.js";
import type { ListTasksRequest } from "../../../gen/mesh/v1/task_service.js";
import type { Order } from "./sequence-index.js";
import type { TaskFilter } from "./task-filter.js";
import { checkedConcurrencyKey, checkedKey } from "../../../contract/input/define-task.js";

const EMPTY_FILTER = FilterMessage.decode(new Uint8Array());

/** @throws QueueError "invalid_field" */
export function listFilterOf({ filter, status, type, queue }: ListTasksRequest): TaskFilter {
  const { statuses = [], types = [], queues = [] } = filter ?? {};
  return taskFilterOf({
    ...(filter ?? EMPTY_FILTER),
    statuses: [...statuses, status].filter(isSet),
    types: [...types, ...[type].filter(isSet)],
    queues: [...queues, ...[queue].filter(isSet)],
  });
}

/** @throws QueueError "invalid_field" */
export function taskFilterOf(requested: FilterMessage | undefined): TaskFilter {
  const { statuses, types, queues, workerIds, ids, text, error, ...rest } =
    requested ?? EMPTY_FILTER;
  statuses.forEach(requireKnownStatus);
  queues.forEach(requireQueueName);
  const { values, textLength, ids: maxIds } = SEARCH_LIMITS;
  const { typeLength } = SUBMISSION_LIMITS;
  for (const [field, list] of Object.entries({
    status: statuses,
    type: types,
    queue: queues,
    worker: workerIds,
  })) {
    requireThat(list.length <= values, field, `must be at most ${values} values`);
  }
  requireThat(ids.length <= maxIds, "ids", `must be at most ${maxIds}`);
  requireThat(
    rest.parent === undefined || isUlid(rest.parent),
    "parent",
    "must be the id of a task",
  );
  for (const field of ["uniqueKey", "debounceKey", "idempotencyKey", "sourceKey"] as const) {
    requireThat(rest[field] !== "", field, "must not be empty: give a key, or omit it");
    checkedKey(field, rest[field] ?? "");
  }
  for (const type of types) {
    requireThat(type !== "", "type", "must not be empty: give a type, or omit it");
    requireThat(type.length <= typeLength, "type", `must have at most ${typeLength} characters`);
  }
  for (const [field, value] of Object.entries({ q: text, error })) {
    requireThat(value.length <= textLength, field, `must have at most ${textLength} characters`);
    requireThat(isPlain(value), field, PLAIN_RULE);
  }
  const waitingFor = rest.waitingFor && [...new Set(rest.waitingFor.reasons)];
  const areKnown = waitingFor?.every((one) => WAIT_REASONS.some((reason) => reason === one));
  requireThat(
    areKnown !== false && waitingFor?.length !== 0,
    "waitingFor",
    `must be one or more of ${WAIT_REASONS.join(", ")}`,
  );
  const { externalIdLength } = TRANSACTION_LIMITS;
  for (const field of ["jobId", "jobName"] as const) {
    const { length } = rest[field] ?? " ";
    requireThat(
      length > 0 && length <= externalIdLength,
      field,
      `must have 1 to ${externalIdLength} characters`,
    );
  }
  for (const field of ["from", "to", "finishedFrom", "finishedTo"] as const)
    requirePlausibleTime(field, rest[`${field}Ms`]);
  return {
    ...rest,
    waitingFor,
    types,
    queues,
    workerIds,
    concurrencyKey: checkedConcurrencyKey(rest.concurrencyKey),
    ids: [...new Set(ids)],
    text,
    error,
    // No task is stored as FAILED. It is the name that other queues use for dead tasks.
    statuses: statuses.map((status) => (status === TaskStatus.FAILED ? TaskStatus.DEAD : status)),
  };
}

/** @throws QueueError "invalid_field" */
export function orderOf(order: TaskOrder): Order {
  const isKnown = [TaskOrder.UNSPECIFIED, TaskOrder.NEWEST, TaskOrder.OLDEST].includes(order);
  requireThat(isKnown, "order", `${order} is not a valid mesh.v1.TaskOrder`);
  return order === TaskOrder.OLDEST ? "oldest" : "newest";
}

/** Empty text and UNSPECIFIED mean that the field is not set. */
function isSet(value: string | TaskStatus): boolean {
  return value !== "" && value !== TaskStatus.UNSPECIFIED;
}

function requireKnownStatus(status: TaskStatus): void {
  // The decoder passes through enum values from a later version.
  const isKnown = status !== TaskStatus.UNRECOGNIZED && Object.values(TaskStatus).includes(status);
  requireThat(isKnown, "status", `${status} is not a valid mesh.v1.TaskStatus`);
}

// Restricts a filter to the tasks that an action applies to, so that counting and changing select the same
// tasks.

const { SCHEDULED, PENDING, RUNNING, COMPLETED, DEAD, CANCELLED } = TaskStatus;

const STATUSES_BY_ACTION = new Map<TaskAction, readonly TaskStatus[]>([
  [TaskAction.RETRY, [DEAD, CANCELLED]],
  [TaskAction.CANCEL, [SCHEDULED, PENDING, RUNNING]],
  [TaskAction.DROP, [DEAD]],
  [TaskAction.DELETE, [COMPLETED, DEAD, CANCELLED]],
]);

export type ChangeableTasks = TaskFilter & { readonly statuses: readonly TaskStatus[] };

/** @throws QueueError "invalid_field" */
export function changeableBy(action: TaskAction, requested: TaskFilter): ChangeableTasks {
  // Erasing ada@example.com must spare nada@example.com. A caller that names the tasks has seen them.
  const filter = { ...requested, isWholeText: (requested.ids ?? []).length === 0 };
  const applicable = STATUSES_BY_ACTION.get(action) ?? [];
  const actionRule = "must be one of mesh.v1.TaskAction: retry, cancel, drop or delete";
  requireThat(applicable.length > 0, "action", actionRule);
  const { statuses = [], ids = [] } = filter;
  if (statuses.length === 0) {
    // Cancelled tasks were stopped deliberately, so they are retried only if selected explicitly.
    const isExplicit = ids.length > 0 || action !== TaskAction.RETRY;
    return { ...filter, statuses: isExplicit ? applicable : [DEAD] };
  }
  const selected = applicable.filter((status) => statuses.includes(status));
  const names = applicable.map((status) => TaskStatus[status].toLowerCase()).join(", ");
  requireThat(
    selected.length > 0,
    "status",
    `matches no status that this action applies to: ${names}`,
  );
  return { ...filter, statuses: selected };
}

/**
 * Validates the queue name in a request.
 * @param queue empty for all queues
 * @throws QueueError "invalid_field"
 */
export function requireQueueName(queue: string): void {
  requireThat(queue === "" || isName(queue), "queue", NAME_RULE);
}
