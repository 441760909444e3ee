// The fields of bulk actions that need a particular action.
import { type ChangeTasksRequest, TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import { requireThat } from "../errors.js";

export const DESCENDANTS_RULE = "applies only to the action cancel: omit it";
export const DEPENDENTS_RULE = "applies only to the action retry: omit it";
export const EMPTY_FILTER_RULE =
  "is empty: give a field, such as a queue or a status, or select every task with all: true";

/** Whether one of a filter's values is an empty list. On the wire, that would select every task. */
export function selectsNothing(selectors: object): boolean {
  return Object.values(selectors).some((value) => Array.isArray(value) && value.length === 0);
}

/** @throws QueueError "invalid_field" if a bulk action would change every task without `all` */
export function requireSelection({ filter, all }: ChangeTasksRequest): void {
  const isEmpty = filter === undefined || TaskFilter.encode(filter).finish().length === 0;
  requireThat(all === true || !isEmpty, "filter", EMPTY_FILTER_RULE);
}
