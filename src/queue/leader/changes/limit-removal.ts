// Deletes a named limit, unless a schedule or a task would then run without it.
import { QueueError } from "../../../contract/errors.js";
import { UNFINISHED_STATUSES } from "../../../contract/resources/task.js";
import type { DeleteLimitRequest } from "../../../gen/mesh/v1/limit.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import { TaskFilter } from "../../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../../gen/mesh/v1/task_service.js";
import type { KeyRemovalParts } from "./key-removal.js";

type Parts = Pick<KeyRemovalParts, "leader" | "listTasks">;

/** @throws QueueError "not_found", "not_deletable", "redis_unavailable" */
export async function deleteLimit(
  { leader, listTasks }: Parts,
  request: DeleteLimitRequest,
): Promise<void> {
  const { name } = request;
  const uses = (task: TaskDefinition | undefined): boolean =>
    task?.uses?.items.some((one) => one.name === name) === true;
  const hasSchedules = (): boolean =>
    leader.schedules.namesOf((task) => uses(task) || uses(task.alert)).length > 0;
  const search = async (): Promise<boolean> =>
    (leader.limits.has(name) && (await hasUnfinishedTask(listTasks, name))) || hasSchedules();
  await leader.submissions.limitUsers.delete(name, search, (isUsed) =>
    leader.limits.delete(request, isUsed ? usedError(name, hasSchedules()) : undefined),
  );
}

/** The users may be in queues that the caller cannot see, so none is named. */
function usedError(name: string, hasSchedules: boolean): QueueError {
  const message =
    `${hasSchedules ? "a schedule uses" : "unfinished tasks use"} the limit ${name}: ` +
    "delete it once nothing does, or lift it by clearing its concurrency and rate";
  return new QueueError("not_deletable", message, { field: "name" });
}

async function hasUnfinishedTask(listTasks: Parts["listTasks"], uses: string): Promise<boolean> {
  const filter = { ...TaskFilter.decode(new Uint8Array()), statuses: UNFINISHED_STATUSES, uses };
  const request = {
    ...ListTasksRequest.decode(new Uint8Array()),
    filter,
    limit: 1,
    linearizable: true,
  };
  do {
    const { tasks, nextCursor } = await listTasks(request);
    if (tasks.length > 0) return true;
    request.cursor = nextCursor;
  } while (request.cursor !== "");
  return false;
}
