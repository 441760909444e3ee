// Which of the tasks that a filter matches can be run again, cancelled or dropped: whoever counts them and
// whoever changes them means the same ones.
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import { requireThat } from "../../contract/errors.js";
import type { TaskFilter } from "../../queue/redis/task-filter.js";

const { SCHEDULED, PENDING, RUNNING, DEAD, CANCELLED } = TaskStatus;

export type ChangeableTasks = TaskFilter & { readonly statuses: readonly TaskStatus[] };

/** @throws QueueError "invalid_field" */
export function changeableBy(action: TaskAction, filter: TaskFilter): ChangeableTasks {
  const able = statusesOf(action);
  const { statuses = [], ids = [] } = filter;
  if (statuses.length === 0) {
    // Somebody did not want the cancelled ones to run: they are not run again unless they are named.
    const isNamed = ids.length > 0 || action !== TaskAction.RETRY;
    return { ...filter, statuses: isNamed ? able : [DEAD] };
  }
  const both = able.filter((status) => statuses.includes(status));
  const names = able.map((status) => TaskStatus[status].toLowerCase()).join(", ");
  requireThat(both.length > 0, "status", `matches no status that this action applies to: ${names}`);
  return { ...filter, statuses: both };
}

function statusesOf(action: TaskAction): readonly TaskStatus[] {
  switch (action) {
    case TaskAction.RETRY:
      return [DEAD, CANCELLED];
    case TaskAction.CANCEL:
      return [SCHEDULED, PENDING, RUNNING];
    case TaskAction.DROP:
      return [DEAD];
    case TaskAction.UNSPECIFIED:
    case TaskAction.UNRECOGNIZED:
      break;
  }
  requireThat(false, "action", "must be one of mesh.v1.TaskAction: retry, cancel or drop");
  return [];
}
