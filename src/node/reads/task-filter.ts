// Checks which tasks a call asks for, and says it as the reader of Redis takes it.
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskFilter as AskedFilter, TaskOrder } from "../../gen/mesh/v1/task_selection.js";
import type { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import { SEARCH_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { isPlain, PLAIN_RULE } from "../../contract/input/text-rule.js";
import { requireThat } from "../../contract/errors.js";
import type { Order } from "../../queue/redis/sequence-index.js";
import type { TaskFilter } from "../../queue/redis/task-filter.js";
import { requireQueueName } from "./queue-name.js";
import { timestampMs } from "../../contract/input/date-time.js";

const NO_FILTER = AskedFilter.decode(new Uint8Array());

/** @throws QueueError "invalid_field" */
export function listFilterOf({ filter, status, type, queue }: ListTasksRequest): TaskFilter {
  const { statuses = [], types = [], queues = [] } = filter ?? {};
  return taskFilterOf({
    ...(filter ?? NO_FILTER),
    statuses: [...statuses, status].filter(isGiven),
    types: [...types, type].filter(isGiven),
    queues: [...queues, queue].filter(isGiven),
  });
}

/** @throws QueueError "invalid_field" */
export function taskFilterOf(asked: AskedFilter | undefined): TaskFilter {
  const { statuses, types, queues, workerIds, ids, text, error, ...rest } = asked ?? NO_FILTER;
  statuses.forEach(requireKnownStatus);
  queues.forEach(requireQueueName);
  const { values, textLength, ids: mostIds } = SEARCH_LIMITS;
  const { typeLength } = SUBMISSION_LIMITS;
  for (const [field, list] of Object.entries({
    status: statuses,
    type: types,
    queue: queues,
    worker: workerIds,
  })) {
    requireThat(list.length <= values, field, `must be at most ${values} values`);
  }
  requireThat(ids.length <= mostIds, "ids", `must be at most ${mostIds}`);
  for (const type of types) {
    requireThat(type.length <= typeLength, "type", `must have at most ${typeLength} characters`);
  }
  for (const [field, value] of Object.entries({ q: text, error })) {
    requireThat(value.length <= textLength, field, `must have at most ${textLength} characters`);
    requireThat(isPlain(value), field, PLAIN_RULE);
  }
  return {
    ...rest,
    types,
    queues,
    workerIds,
    ids: [...new Set(ids)],
    text,
    error,
    // No task is stored as FAILED. It is the name that other queues use for dead tasks.
    statuses: statuses.map((status) => (status === TaskStatus.FAILED ? TaskStatus.DEAD : status)),
    fromMs: rest.fromMs && timestampMs(rest.fromMs),
    toMs: rest.toMs && timestampMs(rest.toMs),
  };
}

/** @throws QueueError "invalid_field" */
export function orderOf(order: TaskOrder): Order {
  switch (order) {
    case TaskOrder.UNSPECIFIED:
    case TaskOrder.NEWEST:
      return "newest";
    case TaskOrder.OLDEST:
      return "oldest";
    case TaskOrder.UNRECOGNIZED:
      break;
  }
  requireThat(false, "order", `${order} is not a valid mesh.v1.TaskOrder`);
  return "newest";
}

/** Empty text and UNSPECIFIED stand for nothing. */
function isGiven(value: string | TaskStatus): boolean {
  return value !== "" && value !== TaskStatus.UNSPECIFIED;
}

function requireKnownStatus(status: TaskStatus): void {
  // What a later version may know, the decoder passes on as it is.
  const isKnown = status !== TaskStatus.UNRECOGNIZED && Object.values(TaskStatus).includes(status);
  requireThat(isKnown, "status", `${status} is not a valid mesh.v1.TaskStatus`);
}
