// The markers of steps that have an undo. See docs/reference/worker-protocol.md.
import { childStepOf, markedName } from "../../../contract/marker-names.js";
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { RunState } from "../replay/run-state.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StepLog, StoredStep } from "../steps/step-log.js";
import { isRetried } from "./retry-gaps.js";
import { shorten } from "./step-names.js";

/** The latest try of a step. */
export interface Announcement extends Pick<StoredStep, "position" | "fence"> {
  /** The fence of its attempt, and the ID of the try. */
  readonly id: string;
  /** The announcement before it. That try may have been interrupted after its effect. */
  readonly previous: Announcement | undefined;
}

export interface UndoneResult extends Pick<StoredStep, "value" | "position"> {
  /** The position of its `undone:` marker. */
  readonly undoneAt: number;
}

/** Why a rollback cannot report success. */
export interface Problem {
  readonly text: string;
  /** The IDs of outcomes that only the operator can check and reverse. */
  readonly unknown?: readonly string[];
}

/** The operator confirms that by retrying the task after the report. */
export function isAccepted(log: StepLog, id: string): boolean {
  return log.precedes(`reported:${id}`, "continued:");
}

/** The value of the event with which a try reports its outcome after its attempt has ended. */
export interface LateOutcome {
  readonly hasStarted?: false;
  readonly hasReturned: boolean;
  readonly result?: unknown;
}

/**
 * Makes a rollback expect the step, even if a cancellation prevents its commit.
 * @returns a function that reports the JSON result of such a try, or undefined if it has failed
 */
export async function announceTry(
  { log, options, fence }: RunState,
  step: string,
  tryId: string,
): Promise<(value: string | undefined) => void> {
  const id = `${fence}:${tryId}`;
  const sendLate = (value: string | undefined): void => {
    const result = value ? `,"result":${value}` : "";
    options.sendEvent?.(lateEventOf(id), `{"hasReturned":${value !== undefined}${result}}`);
  };
  const name = `${RESERVED_STEP_PREFIX}undoable:${id}`;
  try {
    await log.append({ kind: StepKind.UNDOABLE, name, value: JSON.stringify(step), durationMs: 0 });
  } catch (error) {
    options.sendEvent?.(lateEventOf(id), JSON.stringify({ hasStarted: false, hasReturned: false }));
    throw error;
  }
  return sendLate;
}

export function lateEventOf(id: string): string {
  return `${RESERVED_STEP_PREFIX}late:${id}`;
}

/** By the name of the step. */
export function announcementsIn(log: StepLog): Map<string, Announcement> {
  const latest = new Map<string, Announcement>();
  for (const [id, { value = "", position, fence }] of log.markers("undoable:")) {
    const step = JSON.parse(value) as string;
    latest.set(step, { id, position, fence, previous: latest.get(step) });
  }
  return latest;
}

/**
 * It names the result's fence, because a retry from a step keeps the marker and may discard the result.
 * The fence is 0 for a step without a result, which the operator has reversed.
 */
export function undoneMarkerOf({ name, fence }: Pick<StoredStep, "name" | "fence">): string {
  return `undone:${tryIdOf(name, fence)}`;
}

/** Stands for a child in the `undone:` marker which lets a retry after a rollback continue it. */
export function cancelledStepOf(id: string): string {
  return `cancelled:${id}`;
}

const undonePositions = new WeakMap<StepLog, ReadonlyMap<string, number>>();

/** The position of a step's last `undone:` marker, or -1. */
export function undoneAt(log: StepLog, step: string): number {
  const positions =
    undonePositions.get(log) ??
    new Map(
      Array.from(log.markers("undone:"), ([id, one]) => [id.replace(/^\d+:/, ""), one.position]),
    );
  undonePositions.set(log, positions);
  return positions.get(markedName(step)) ?? -1;
}

/** The result of a step that an earlier rollback has undone. The active one still replays the steps that it undoes. */
export function findUndone(log: StepLog, name: string): UndoneResult | undefined {
  if (log.lastPositionOf("undone:") < 0) return undefined;
  const result = log.find(StepKind.RUN, name);
  const marker = log.findMarker(undoneMarkerOf(result ?? { name, fence: 0 }));
  if (marker === undefined) return undefined;
  const isActive = log.isRollingBack && marker.position > log.lastPositionOf("rollback:");
  return isActive ? undefined : { ...(result ?? marker), undoneAt: marker.position };
}

export function isUndone(log: StepLog, name: string): boolean {
  return findUndone(log, name) !== undefined;
}

/** An undone step runs again as `name~2`, `name~3` and so on. */
export function generationsOf(
  log: StepLog,
  first: string,
): { readonly name: string; readonly undone: readonly UndoneResult[] } {
  const undone: UndoneResult[] = [];
  for (let name = first; ; name = shorten(`${first}~${undone.length + 1}`)) {
    const result = findUndone(log, name);
    if (result === undefined) return { name, undone };
    undone.push(result);
  }
}

/**
 * What becomes of an invoked child's failure, if it has one. After a rollback, the child must not start before the undone
 * steps have run again, so the handler restarts or replaces it.
 */
export function fateOfFailure(
  log: StepLog,
  type: string,
  id: string,
): "kept" | "restarted" | "replaced" | undefined {
  const [name, end] = [childStepOf(type, id), log.lastPositionOf("rolled-back:")];
  let count = 0;
  while (log.findMarker(`failed:${tryIdOf(name, count + 1)}`) !== undefined) count += 1;
  if (count === 0 || log.find(StepKind.RUN, name) !== undefined) return undefined;
  const tryId = tryIdOf(name, count);
  const endedAt = log.findMarker(`ended:${tryId}`)?.position ?? end;
  if (!isRetried(log, tryId) || endedAt >= end) return "kept";
  const failedAt = log.findMarker(`failed:${tryId}`)?.position ?? 0;
  return undoneAt(log, cancelledStepOf(id)) > failedAt ? "restarted" : "replaced";
}
