// Enforces `requires_parent_attempt`. The check runs as the child enters the log, because the command that ends
// the attempt can overtake a submission that waits for an entry.
import { attemptFinishedError, QueueError } from "../../../contract/errors.js";
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import type { Attempts } from "../../state/assignment-rules.js";
import type { SpeculativeState } from "../scheduler/speculative-state.js";

export interface ParentAttemptParts {
  readonly table: Attempts;
  readonly committedLog: { appliedIndex(): number };
  readonly speculativeState: Pick<SpeculativeState, "claimedAt" | "isEnding">;
}

/**
 * Callers repeat the submission. A proposed end can be lost with the leader, and a later attempt may be waiting
 * for the same child, so this error does not claim that the caller's attempt has ended.
 */
export class ChildWithdrawn extends QueueError {
  constructor() {
    super("outcome_unknown", "an attempt of the parent is ending: submit the task again");
  }
}

/** A caller that may not access the parent must not learn whether it runs. */
function requiresAttempt(item: SubmitTaskRequest): boolean {
  return item.requiresParentAttempt === true && item.detached !== true;
}

/** The rejection of an item whose required attempt has ended in the committed log. */
export function endedAttemptError(
  parts: ParentAttemptParts,
  item: SubmitTaskRequest | undefined,
): QueueError | undefined {
  if (item === undefined || !requiresAttempt(item)) return undefined;
  return staleFenceError(parts, item.parent, item.parentFence ?? 0);
}

/** Undefined if the fence is that of the parent's running attempt. */
export function staleFenceError(
  { table, committedLog, speculativeState }: ParentAttemptParts,
  parent: string,
  parentFence: number,
): QueueError | undefined {
  // A quorum of followers, and so the worker, can be ahead of the leader's table.
  const isAhead = parentFence > committedLog.appliedIndex();
  const fence = isAhead ? speculativeState.claimedAt(parent) : table.get(parent)?.fence;
  return fence === parentFence ? undefined : attemptFinishedError(parent, parentFence);
}

/** A `WholeSubmit.guard` for the tasks of these items, if they need one. */
export function attemptGuard(
  parts: ParentAttemptParts,
  items: readonly SubmitTaskRequest[],
): (() => ChildWithdrawn | undefined) | undefined {
  const guarded = items.filter(requiresAttempt);
  if (guarded.length === 0) return undefined;
  const isLate = (item: SubmitTaskRequest): boolean =>
    endedAttemptError(parts, item) !== undefined ||
    parts.speculativeState.isEnding(item.parent, item.parentFence ?? 0);
  return () => (guarded.some(isLate) ? new ChildWithdrawn() : undefined);
}
