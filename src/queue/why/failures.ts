// Explains why a task is dead or rolling back, and gives the command that continues it.
import { shellQuote } from "../../contract/presentation.js";
import { deathReason, type DeathReason } from "../../contract/resources/task.js";
import { type CallState, isFailure, STOPPED_ERROR } from "../../contract/workflow/journal.js";
import { planRollback } from "../../contract/workflow/rollback-plan.js";
import { stoppedChildOf } from "../../contract/workflow/stops.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { Reason } from "../../gen/mesh/v1/task_why.js";
import { CallKind, CallStatus, Reversal } from "../../gen/mesh/v1/workflow.js";
import type { StoredJournal } from "../redis/steps/journal-reader.js";
import { seenFailureError } from "../redis/steps/retry-rules.js";
import type { RolledBackParent } from "../redis/steps/rolled-back-parents.js";
import { listText, reason } from "./reason.js";

const DEATH_MESSAGES: Readonly<Record<DeathReason, string>> = {
  deadline_exceeded: "its deadline passed before it completed",
  node_lost: "too many workers were lost while running it",
  stopped: "it has stopped and needs an operator",
  attempts_exhausted: "its last attempt failed",
  timed_out: "its last attempt ran for longer than timeoutMs",
  not_retryable: "its error is not retryable",
};

const SEEN_MESSAGE =
  "its handler made other calls after that failure, so only a retry from the step repeats it; if one of those calls reversed an earlier step, retry from that step instead";
const UNDONE_MESSAGE = "its undos have run";

/** @param stored undefined if Redis is unavailable */
export function explainDeath(
  task: Task,
  details: Partial<Reason>,
  stored?: StoredJournal,
): Reason[] {
  const { id, error, rollback } = task;
  const code = deathReason(task);
  const explain = (cause: string, more: Partial<Reason> = {}): Reason =>
    reason(code, `${cause}: ${error?.message ?? ""}`, { ...details, ...more });
  const retry = `taskmesh retry ${id}`;
  if (code === "stopped") {
    const cause =
      rollback === undefined
        ? DEATH_MESSAGES.stopped
        : `it ${rollbackCause(task)}, and has stopped in its rollback`;
    // Only the error of a rule has its own remedy.
    if (error?.name !== STOPPED_ERROR) return [explain(cause, rollback && { command: retry })];
    const childId = stoppedChildOf(error.message);
    return [explain(cause, { taskIds: childId === undefined ? [] : [childId] })];
  }
  const failures = stored?.journal.calls.filter(isFailure) ?? [];
  const fatal = failures.filter(({ isFatal }) => isFatal);
  const cause = fatal.length > 0 ? failedStepsText(fatal) : DEATH_MESSAGES[code];
  const seen =
    stored && seenFailureError(stored) && fatal.find((one) => one.isSeen && !one.isUndone);
  if (seen !== undefined) {
    const command = `${retry} --from-step ${shellQuote(seen.name)}`;
    return [explain(cause), reason("error_handled", SEEN_MESSAGE, { command })];
  }
  const deadCount = retryableChildren(task, failures);
  if (deadCount === 0) return [explain(cause, fatal.length > 0 ? { command: retry } : {})];
  const children = `${deadCount} of its children ${deadCount === 1 ? "is" : "are"} dead`;
  return [explain(`${cause}, and ${children}`, { command: `${retry} --failed` })];
}

/** A rollback that has stopped is part of the task's death. */
export function rollbackReasons(task: Task, stored?: StoredJournal): Reason[] {
  const { rollback } = task;
  if (rollback === undefined) return stored === undefined ? [] : keptReasons(stored);
  if (rollback.state === "finished")
    return [reason("rolled_back", `${UNDONE_MESSAGE}; a retry runs the undone steps again`)];
  if (rollback.state !== "active") return [];
  const status = rollback.status === TaskStatus.DEAD ? "dead" : "cancelled";
  const message = `it ${rollbackCause(task)} and is rolling back: it becomes ${status} once its undos have run`;
  return [reason("rolling_back", message)];
}

function keptReasons({ id, journal }: StoredJournal): Reason[] {
  const { isFinal, undos } = planRollback(journal, id);
  const kept = journal.calls.filter(
    ({ reversal, status, isUndone }) =>
      reversal === Reversal.UNDO && status === CallStatus.COMPLETED && !isUndone,
  );
  if (!isFinal || undos.length > 0 || kept.length === 0) return [];
  const names = listText(kept, ({ name }) => JSON.stringify(name));
  return [reason("not_undone", `a final step has completed, so it has not undone ${names}`)];
}

function rollbackCause({ rollback }: Task): string {
  return rollback?.status === TaskStatus.DEAD ? "failed" : "was cancelled";
}

/** Replaces the advice to retry a child, which the mesh would reject. */
export function deferToParent(
  reasons: readonly Reason[],
  { id, advice, isRetryable }: RolledBackParent,
): Reason[] {
  const causes = reasons
    .filter(({ code }) => code !== "error_handled")
    .map((one) =>
      one.code === "rolled_back"
        ? reason(one.code, UNDONE_MESSAGE)
        : { ...one, command: undefined },
    );
  const command = isRetryable ? `taskmesh retry ${id}` : undefined;
  return [...causes, reason("parent_rolled_back", advice, { taskIds: [id], command })];
}

function failedStepsText(calls: readonly CallState[]): string {
  return `step${calls.length === 1 ? "" : "s"} ${listText(calls, ({ name }) => JSON.stringify(name))} failed`;
}

/**
 * The dead children that only `--failed` retries. It is a lower bound, because the child of a failed invocation may be
 * cancelled, and an exact count would read every child.
 */
function retryableChildren({ children, externalId }: Task, failures: readonly CallState[]): number {
  // A framework has its own rules for the children of its jobs.
  if (children === undefined || externalId !== undefined) return 0;
  if (failures.some(({ kind, isSeen }) => kind === CallKind.CHILDREN && isSeen)) return 0;
  return Math.max(
    0,
    children.dead - failures.filter(({ kind }) => kind === CallKind.INVOKE).length,
  );
}
