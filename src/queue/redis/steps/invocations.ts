// Decides what happens next to an invoked child: it is cancelled, continues, stops its parent, or has an outcome.
import { isTerminal } from "../../../contract/resources/task.js";
import { resolveCommand } from "../../../contract/workflow/rollback-plan.js";
import { AttemptOutcome, TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { RelatedResult } from "../../../gen/mesh/v1/task_family.js";
import {
  CallKind,
  CallStatus,
  FactType,
  type ReadyOutcome,
  Reversal,
  type Stop,
} from "../../../gen/mesh/v1/workflow.js";
import type { TaskReader } from "../reader.js";
import { hasStopped, type RunState } from "../records/run-state.js";
import type { InvokedChild } from "./awaited-children.js";
import type { StoredJournal } from "./journal-reader.js";

export type Verdict =
  | "wait"
  | "cancel"
  | "retry"
  /** It has finished, and its outcome is that of the call. */
  | "finished"
  /** A rollback passes it, because it was never submitted or belongs to another task. */
  | "abandoned"
  /** It is outside the queues of the worker's token. */
  | "unreachable"
  /** It is shared, but this task could not adopt it and would never be woken. */
  | "unadopted";

/** @param queues those that the worker's token may operate. Default: all. */
export function verdictOn(
  { id: parentId, journal: { isRollingBack } }: StoredJournal,
  { call, state }: InvokedChild,
  queues: readonly string[] | undefined,
): Verdict {
  if (state === undefined) return isRollingBack ? "abandoned" : "wait";
  const { parent, adopters = [], rollback, hasUndos = false } = state.options;
  const isOwn = parent === parentId;
  if (isRollingBack && !isOwn) return "abandoned";
  if (queues?.includes(state.queue) === false) return "unreachable";
  if (hasStopped(state)) return "wait";
  if (isTerminal(state.status)) {
    const isOutdated =
      state.status !== TaskStatus.COMPLETED && state.finishedAtMs <= (call.reopenedAtMs ?? -1);
    return isOutdated && isOwn && !isRollingBack ? "retry" : "finished";
  }
  if (!isRollingBack) return isOwn || adopters.includes(parentId) ? "wait" : "unadopted";
  if (call.reversal === Reversal.FINAL || rollback?.isActive === true) return "wait";
  // Any other child would leave an unknown part of its work behind.
  return !hasStarted(state) || hasUndos || call.reversal === Reversal.NONE ? "cancel" : "wait";
}

function hasStarted({ status, history }: RunState): boolean {
  return status === TaskStatus.RUNNING || history.length > 0;
}

/** A stop at an invocation whose child this task cannot wait for. */
export function stopAtInvocation(
  parentId: string,
  { call: { name } }: InvokedChild,
  problem: string,
): Stop {
  const reason =
    `the child of ${JSON.stringify(name)} ${problem}. Then retry this task, or run ${resolveCommand(parentId, name)} ` +
    "with --done and its --value, or with --not-done";
  return { kind: CallKind.INVOKE, name, reason, isRecorded: false };
}

/** The outcome of a child whose state a rollback does not wait for. */
export function outcomeWithoutChild(
  { call, id }: InvokedChild,
  isUncertain: boolean,
  atMs: number,
): ReadyOutcome {
  const type = /child:(.*):/s.exec(call.name)?.[1] ?? "";
  const value = JSON.stringify({ id, type, status: "cancelled", error: null });
  return {
    type: FactType.FAILED,
    value,
    atMs,
    isUncertain: isUncertain && call.reversal !== Reversal.NONE,
    hasFailures: false,
  };
}

/** Undefined if an operator has retried the child since its state was read. @throws RedisUnavailable */
export async function outcomeOfChild(
  reader: Pick<TaskReader, "getJournal">,
  { call, state }: InvokedChild,
  { id, type, status, result = "", error }: RelatedResult,
): Promise<ReadyOutcome | undefined> {
  if (state?.status !== status) return undefined;
  const outcome = { atMs: state.finishedAtMs, isUncertain: false, hasFailures: false };
  if (status === TaskStatus.COMPLETED)
    return { ...outcome, type: FactType.COMPLETED, value: result };
  const value = JSON.stringify({
    ...{ id, type, status: TaskStatus[status].toLowerCase() },
    error: error === undefined ? null : { name: error.name, message: error.message },
  });
  const isUncertain = call.reversal !== Reversal.NONE && (await mayHaveEffect(reader, id, state));
  return { ...outcome, type: FactType.FAILED, value, isUncertain };
}

/** A child has no effect if it has rolled back, or has reported a failure that is certain and precedes any final step. */
async function mayHaveEffect(
  reader: Pick<TaskReader, "getJournal">,
  id: string,
  state: RunState,
): Promise<boolean> {
  if (!hasStarted(state) || state.options.rollback?.isActive === false) return false;
  const hasReported =
    state.history.at(-1)?.outcome === AttemptOutcome.FAILED && state.error?.name !== "NodeLost";
  if (state.status === TaskStatus.CANCELLED || !hasReported) return true;
  const calls = (await reader.getJournal(id))?.journal.calls ?? [];
  return calls.some(
    ({ reversal, status, isKept, isUncertain }) =>
      isKept ||
      (isUncertain && reversal !== Reversal.NONE) ||
      (reversal === Reversal.FINAL && status === CallStatus.COMPLETED),
  );
}
