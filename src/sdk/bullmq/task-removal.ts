// Removes tasks in any state. The mesh deletes only finished tasks, so the others are cancelled first.
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskAction, type TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import { isFinished } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";

/** Applies an action to every matching task of the queue, and returns the IDs of those that it changed. */
export async function changeTasks(
  queue: MeshQueue,
  action: TaskAction,
  fields: Partial<TaskFilter>,
): Promise<string[]> {
  const ids: string[] = [];
  let cursor = "";
  do {
    const request = { action, filter: queue.filter(fields), limit: 0, cursor };
    const page = await queue.session.change("changeTasks", request);
    ids.push(...page.ids);
    cursor = page.nextCursor;
  } while (cursor !== "");
  return ids;
}

/** Returns the IDs of the removed tasks. A task that has started since it was read is not removed. */
export async function removeTasks(queue: MeshQueue, tasks: readonly Task[]): Promise<Set<string>> {
  const removed = new Set<string>();
  for (let from = 0; from < tasks.length; from += SEARCH_LIMITS.ids) {
    const batch = tasks.slice(from, from + SEARCH_LIMITS.ids);
    const waiting = batch.filter((task) => !isFinished(task)).map(({ id }) => id);
    const statuses = [TaskStatus.SCHEDULED, TaskStatus.PENDING];
    const cancelled =
      waiting.length === 0
        ? []
        : await changeTasks(queue, TaskAction.CANCEL, { ids: waiting, statuses });
    const ids = [...cancelled, ...batch.filter(isFinished).map(({ id }) => id)];
    const deleted = ids.length === 0 ? [] : await changeTasks(queue, TaskAction.DELETE, { ids });
    for (const id of [...cancelled, ...deleted]) removed.add(id);
  }
  return removed;
}
