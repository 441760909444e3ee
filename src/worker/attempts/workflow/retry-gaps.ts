// Locates the records that a task stored between a failure and the operator's retry of it.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { shellQuote } from "../../../contract/presentation.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { RunState } from "../replay/run-state.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StepLog, StoredStep } from "../steps/step-log.js";

const FIRST_FAILURE = `${RESERVED_STEP_PREFIX}failed:1:`;

/** Positions between which the task continued without a retried item. A retry from `step` discards those records. */
export interface Gap {
  readonly step: string;
  readonly from: number;
  readonly to: number;
}

export function contains({ from, to }: Omit<Gap, "step">, position = -1): boolean {
  return from < position && position < to;
}

/** Whether an operator's retry has discarded the error of this try. */
export function isRetried(log: StepLog, id: string): boolean {
  const ended = log.findMarker(`ended:${id}`);
  if (ended === undefined) return false;
  if (ended.value && log.precedes(`ended:${id}`, "rolled-back:")) return true;
  return !log.findMarker(`handled:${id}`) || log.precedes(`ended:${id}`, "rerun:");
}

/** The position of the next retry, or 0. */
export function retryAfter(log: StepLog, position: number): number {
  const retries = [...log.positionsOf("rerun:"), ...log.positionsOf("rolled-back:")];
  const later = retries.filter((one) => one > position);
  return later.length === 0 ? 0 : Math.min(...later);
}

/** The position of a call's first record, which for a step may be a failed try. */
export function firstPositionOf(log: StepLog, kind: StepKind, name: string): number | undefined {
  const failure = kind === StepKind.RUN ? log.findMarker(`failed:${tryIdOf(name, 1)}`) : undefined;
  return (failure ?? log.find(kind, name))?.position;
}

/** The step of which this record is the result or the first failure. */
export function stepNameOf({ kind, name }: StoredStep): string | undefined {
  const step = name.replace(FIRST_FAILURE, "");
  return kind !== StepKind.RUN || step.startsWith(RESERVED_STEP_PREFIX) ? undefined : step;
}

/** A retry from a step would abandon a rollback, and runs no undos. */
export function repeatHint(
  { log, options }: RunState,
  effect: string,
  step: string | undefined,
): string {
  if (step === undefined || log.isRollingBack) return "";
  const caveat =
    log.lastPositionOf("undoable:") < 0 ? "" : " and runs no undos, so reverse those steps first";
  return `. ${effect}${caveat}: taskmesh retry ${options.task.id} --from-step ${shellQuote(step)}`;
}

/** A retry keeps a completed child whose data is unchanged. Empty if the task has no children. */
export function childrenHint(log: StepLog): string {
  return log.lastPositionOf("submitted:") < 0
    ? ""
    : "If that undid a child's work, submit a new task, because a retry keeps the child's result. ";
}
