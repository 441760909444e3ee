// Keeps one tenant or application from replacing or suppressing the schedule of another.
import { QueueError, requireThat } from "../../contract/errors.js";
import type { SyncSchedulesCommand } from "../../gen/mesh/v1/command.js";
import type { Schedule } from "../../gen/mesh/v1/schedule.js";
import type { PutScheduleRequest } from "../../gen/mesh/v1/schedule_service.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { uniqueKeyOf } from "../state/definition-rules.js";
import type { ScheduleTable } from "../state/schedule-table.js";
import { currentTaskOf, type TaskDefaults } from "./schedule-options.js";

const ownerOf = (task?: TaskDefinition): string => `${task?.queue}\n${task?.concurrencyKey ?? ""}`;

/** A caller that names the revision has seen what it replaces. @throws QueueError "invalid_field" */
export function requireSameOwner(
  { name, takeOver, ifRevision }: PutScheduleRequest,
  task: TaskDefinition,
  stored: Schedule | undefined,
  defaults: TaskDefaults,
): void {
  if (stored === undefined || takeOver === true || ifRevision !== undefined) return;
  const owners = [stored.task, currentTaskOf(stored, defaults)].map(ownerOf);
  const rule = `${name} belongs to a schedule with another queue or concurrencyKey: choose another name, or set takeOver`;
  requireThat(owners.includes(ownerOf(task)), "name", rule);
}

/**
 * One owner's task would make the other's schedule skip its occurrences. A stored schedule stays valid, so that its
 * application can start.
 * @throws QueueError "key_reused"
 */
export function requireOwnUniqueKeys(
  { puts, deletedNames }: Pick<SyncSchedulesCommand, "puts" | "deletedNames">,
  table: ScheduleTable,
  pathOf: (name: string) => string,
): void {
  const changed = puts.flatMap(({ schedule }) => {
    if (schedule?.task?.exclusiveKeys !== true) return [];
    const { name, task } = schedule;
    const before = table.get(name)?.schedule.task;
    const isSame =
      before && uniqueKeyOf(before) === uniqueKeyOf(task) && ownerOf(before) === ownerOf(task);
    return isSame === true ? [] : { name, task };
  });
  if (changed.length === 0) return;
  const replaced = new Set([...deletedNames, ...puts.map(({ schedule }) => schedule?.name)]);
  const others = Array.from(table.all(), ({ schedule }) => schedule).filter(
    ({ name }) => !replaced.has(name),
  );
  const tasks = [...others, ...puts.map(({ schedule }) => schedule)].flatMap(
    (one) => one?.task ?? [],
  );
  const byKey = Map.groupBy(tasks, uniqueKeyOf);
  for (const { name, task } of changed) {
    if (byKey.get(uniqueKeyOf(task))?.every((one) => ownerOf(one) === ownerOf(task)) !== false)
      continue;
    const field = `${pathOf(name)}.uniqueKey`;
    const message = `${field} belongs to a schedule with another queue or concurrencyKey: add the tenant or application to the key`;
    throw new QueueError("key_reused", message, { field });
  }
}
