// A child or an alert stores the concurrency keys of the tasks that it came from. owners.lua writes them.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";

/** Whether a task has the concurrency key, or is a descendant or an alert of a task that has. */
export function comesFrom(
  { concurrencyKey, sourceKeys }: Pick<TaskDefinition, "concurrencyKey" | "sourceKeys">,
  key: string,
): boolean {
  return concurrencyKey === key || sourceKeys?.includes(`\n${key}\n`) === true;
}
