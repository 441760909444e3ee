// Cancels, retries or deletes the tasks that match a filter, one page per call.
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import type { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import { FLAG, validateOptions, isObject, STRINGS } from "../../rpc/calls/option-rules.js";
import { CALL_RULES, type CallOptions } from "./open-calls.js";
import { requireSelectors, selectionOf, type TaskFilter } from "./task-filter.js";
import type { SendRequest } from "./requests.js";

/** The tasks of a bulk action. It needs at least one field, and no field may be undefined. */
export interface TaskSelection extends Omit<TaskFilter, "order"> {
  readonly ids?: readonly string[];
}

/** `timeoutMs` applies to each page of 1,000 tasks. */
export interface BulkOptions extends CallOptions {
  /** Counts the matching tasks without changing them. */
  readonly dryRun?: boolean | undefined;
}

export interface BulkCancelOptions extends BulkOptions {
  /** Also cancels the unfinished descendants of each task. They are not counted. */
  readonly descendants?: boolean | undefined;
}

export interface BulkRetryOptions extends BulkOptions {
  /** Also retries the dependents and descendants that were cancelled with each task. They are not counted. */
  readonly dependents?: boolean | undefined;
}

/** @returns the number of tasks that were changed */
export async function changeTasks(
  send: SendRequest,
  action: TaskAction,
  selection: TaskSelection,
  options: BulkCancelOptions & BulkRetryOptions,
): Promise<number> {
  if (isObject(selection) && Array.isArray(selection.ids) && selection.ids.length === 0) return 0;
  requireSelectors(selection);
  validateOptions({ dryRun: FLAG, descendants: FLAG, dependents: FLAG, ...CALL_RULES }, options);
  const { ids = [], ...fields } = selection;
  validateOptions({ ids: STRINGS }, { ids });
  const { dryRun, descendants, dependents, ...call } = options;
  const selected = selectionOf(fields).filter;
  const remainingIds = [...new Set(ids)];
  let total = 0;
  do {
    const filter = { ...selected, ids: remainingIds.splice(0, SEARCH_LIMITS.ids) };
    let cursor = "";
    do {
      const request = { action, filter, cursor };
      const page =
        dryRun === true
          ? await send("countTasks", request, call)
          : await send("changeTasks", { ...request, limit: 0, descendants, dependents }, call);
      total += "count" in page ? page.count : page.ids.length;
      cursor = page.nextCursor;
    } while (cursor !== "");
  } while (remainingIds.length > 0);
  return total;
}
