// Retries or drops dead letters, as a bulk action on dead tasks.
import { requireThat } from "../../contract/errors.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import {
  type ChangeTasksRequest,
  type ChangeTasksResponse,
  type TaskAction,
  TaskFilter,
} from "../../gen/mesh/v1/task_selection.js";
import {
  DeadLetterSelection,
  type RetryDeadLettersRequest,
  type RetryDeadLettersResponse,
} from "../../gen/mesh/v1/task_service.js";

const EMPTY_FILTER = TaskFilter.decode(new Uint8Array());
const EMPTY_SELECTION = DeadLetterSelection.decode(new Uint8Array());

/** @throws QueueError "invalid_field", and what `change` throws */
export async function changeDeadLetters(
  action: TaskAction,
  { selection = EMPTY_SELECTION, operation }: RetryDeadLettersRequest,
  change: (request: ChangeTasksRequest) => Promise<ChangeTasksResponse>,
): Promise<RetryDeadLettersResponse> {
  const { ids, type, queue, jobName, limit, cursor = "" } = selection;
  const hasFilter = type !== "" || queue !== "" || jobName !== undefined || limit > 0;
  requireThat(
    ids.length === 0 || !hasFilter,
    "ids",
    "cannot be combined with type, queue, jobName or limit",
  );
  requireThat(
    ids.length > 0 || hasFilter,
    "ids",
    "or at least one of type, queue, jobName and limit is required",
  );
  const filter = {
    ...EMPTY_FILTER,
    ids,
    jobName,
    statuses: [TaskStatus.DEAD],
    types: type === "" ? [] : [type],
    queues: queue === "" ? [] : [queue],
  };
  const page = await change({ action, filter, limit, cursor, operation });
  return { ids: page.ids, more: page.nextCursor !== "", nextCursor: page.nextCursor || undefined };
}
