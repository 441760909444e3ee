// Predicts what a bulk action does to each selected task. It only informs a preview: Redis decides the outcome.
import type { BulkEffect, SkipReason } from "../../../contract/bulk-preview.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import { TaskAction } from "../../../gen/mesh/v1/task_selection.js";
import type { RunState } from "../../redis/records/run-state.js";

export function skipReasonOf(action: TaskAction, { options }: RunState): SkipReason | undefined {
  const isRollingBack = options.rollback?.isActive === true;
  if (action === TaskAction.CANCEL) return isRollingBack ? "rolling-back" : undefined;
  if (action === TaskAction.RETRY)
    return options.isOutdated === true && !isRollingBack ? "superseded" : undefined;
  return options.holder === "unfinished" ? "needed" : undefined;
}

export function effectOf(action: TaskAction, state: RunState): BulkEffect | undefined {
  const { status, listing, options } = state;
  if (action === TaskAction.CANCEL) {
    if (options.hasUndos === true) return "rolls-back";
    if (status !== TaskStatus.RUNNING) return undefined;
    return listing === undefined ? "aborted" : "runs-on";
  }
  if (action === TaskAction.RETRY) {
    if (options.rollback) return options.rollback.isActive ? "resumes-rollback" : "repeats-undone";
    return status === TaskStatus.CANCELLED ? "was-cancelled" : undefined;
  }
  const isResultNeeded = options.holder === "failed-dependent" && status === TaskStatus.COMPLETED;
  return options.holder === "parent" || isResultNeeded ? "held" : undefined;
}
