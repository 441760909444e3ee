// Cancels, retries or deletes the tasks that match a filter, one page per call.
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import {
  applyPreview,
  type BulkCalls,
  type BulkResult,
  type Preview,
  readPreview,
} from "../../contract/bulk-preview.js";
import { requireThat } from "../../contract/errors.js";
import { EMPTY_FILTER_RULE, selectsNothing } from "../../contract/input/bulk-actions.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { TaskAction } from "../../gen/mesh/v1/task_selection.js";
import { FLAG, validateOptions, isObject, STRINGS } from "../../rpc/calls/option-rules.js";
import { CALL_RULES, type CallOptions } from "./open-calls.js";
import { requireSelectors, selectionOf, type TaskFilter } from "./task-filter.js";
import type { SendRequest } from "./requests.js";

/** The tasks of a bulk action. It needs at least one field, and no field may be undefined. */
export interface TaskSelection extends Omit<TaskFilter, "order"> {
  readonly ids?: readonly string[];
  /** Selects every task, if there is no other field. */
  readonly all?: true;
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

/** What a bulk action would do. Pass it to `applyPreview` to change only these tasks. */
export interface BulkPreview extends Preview {
  readonly action: "cancel" | "retry" | "delete";
  readonly filter: Omit<TaskSelection, "ids" | "all">;
  readonly descendants?: boolean | undefined;
  readonly dependents?: boolean | undefined;
}

export type PreviewOptions = Omit<BulkCancelOptions & BulkRetryOptions, "dryRun">;

const ACTIONS = { cancel: TaskAction.CANCEL, retry: TaskAction.RETRY, delete: TaskAction.DELETE };

export async function previewTasks(
  send: SendRequest,
  action: BulkPreview["action"],
  selection: TaskSelection,
  options: PreviewOptions,
): Promise<BulkPreview> {
  requireSelection(selection);
  validateOptions({ descendants: FLAG, dependents: FLAG, ...CALL_RULES }, options);
  const { ids, all: _all, ...filter } = selection;
  validateOptions({ ids: STRINGS }, { ids });
  const { descendants, dependents, ...call } = options;
  const request = { action, filter, descendants, dependents };
  return {
    ...request,
    ...(await readPreview(callsOf(send, request, call), selectsNothing(filter) ? [] : ids)),
  };
}

export async function changePreviewed(
  send: SendRequest,
  preview: BulkPreview,
  call: CallOptions,
): Promise<BulkResult> {
  validateOptions(CALL_RULES, call);
  requireThat(
    isObject(preview) && Array.isArray(preview.ids),
    "preview",
    "must be a result of previewMany",
  );
  return applyPreview(callsOf(send, preview, call), preview);
}

function callsOf(
  send: SendRequest,
  { action, filter, descendants, dependents }: Omit<BulkPreview, keyof Preview>,
  call: CallOptions,
): BulkCalls {
  requireThat(Object.hasOwn(ACTIONS, action), "action", 'must be "cancel", "retry" or "delete"');
  const requestOf = ({ ids = [], cursor = "", asOfMs }: Parameters<BulkCalls["change"]>[0]) => ({
    ...{ action: ACTIONS[action], descendants, dependents, cursor, asOfMs, limit: 0 },
    filter: { ...selectionOf(filter).filter, ids },
  });
  return {
    preview: (page) =>
      send("previewTasks", requestOf(page), call) as ReturnType<BulkCalls["preview"]>,
    change: (page) => send("changeTasks", requestOf(page), call),
  };
}

/** @throws RefusedError "invalid_field" */
function requireSelection(selection: TaskSelection): void {
  requireSelectors(selection, EMPTY_FILTER_RULE);
  if (selection.all !== undefined && (selection.all as unknown) !== true)
    throw invalidField("all", "must be true, or omitted");
}

/** @returns the number of tasks that were changed */
export async function changeTasks(
  send: SendRequest,
  action: TaskAction,
  selection: TaskSelection,
  options: BulkCancelOptions & BulkRetryOptions,
): Promise<number> {
  requireSelection(selection);
  validateOptions({ dryRun: FLAG, descendants: FLAG, dependents: FLAG, ...CALL_RULES }, options);
  const { ids = [], all, ...fields } = selection;
  validateOptions({ ids: STRINGS }, { ids });
  const { dryRun, descendants, dependents, ...call } = options;
  const selected = selectionOf(fields).filter;
  if (selectsNothing(selection)) return 0;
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
          : await send("changeTasks", { ...request, limit: 0, all, descendants, dependents }, call);
      total += "count" in page ? page.count : page.ids.length;
      cursor = page.nextCursor;
    } while (cursor !== "");
  } while (remainingIds.length > 0);
  return total;
}
