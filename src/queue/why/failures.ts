// Explains why a task is dead or rolling back, and gives the command that continues it.
import { deathReason, type DeathReason } from "../../contract/resources/task.js";
import { REVERSAL_WARNING } from "../../contract/retry-preview.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { Reason } from "../../gen/mesh/v1/task_why.js";
import { DIVERGED_ERROR } from "../task/attempt-ending.js";
import type { FinalError } from "../state/step-markers.js";
import { listText, reason } from "./reason.js";
import type { RolledBackParent } from "../redis/steps/rolled-back-parents.js";

const DEATH_MESSAGES: Readonly<Record<DeathReason, string>> = {
  deadline_exceeded: "its deadline passed before it completed",
  node_lost: "too many workers were lost while running it",
  stopped: "it has stopped",
  attempts_exhausted: "its last attempt failed",
  timed_out: "its last attempt ran for longer than timeoutMs",
  not_retryable: "its error is not retryable",
};

/** The mesh cannot tell an alert from a compensation that has no `undo`. */
const HANDLED_MESSAGE =
  "other steps ran after the error: if a catch block reversed an earlier step, retry with --from-step and that step instead; if it reversed a child's work, submit a new task";

const UNDONE_MESSAGE =
  "its undos have run, but none runs for a step that failed, which may have taken effect if only its response was lost";
const ROLLED_BACK_MESSAGE = `${UNDONE_MESSAGE}; a retry runs the undone steps again: if other steps or children used their results, add --from-step and the first undone step`;

/** The SDKs raise these between steps, with the remedy in the message. */
const REPLAY_ERRORS = new Set([DIVERGED_ERROR, "StaleResultError", "UnstorableResultError"]);

/** By step. */
export type FinalErrors = ReadonlyMap<string, FinalError>;

export function explainDeath(
  task: Task,
  details: Partial<Reason>,
  errors: FinalErrors = new Map(),
): Reason[] {
  const { id, error, rollback } = task;
  const code = deathReason(task);
  const explain = (cause: string, command?: string): Reason[] => [
    reason(code, `${cause}: ${error?.message ?? ""}`, { ...details, command }),
  ];
  if (rollback?.state === "failed") {
    const undos = [...errors.keys()].filter((name) => name.startsWith("undo:"));
    return explain(undos.length > 0 ? failedStepsText(undos) : "its rollback failed");
  }
  // Otherwise, any errors of its steps are from before an earlier retry.
  const isThrown = code === "not_retryable" || code === "attempts_exhausted";
  if (!isThrown || REPLAY_ERRORS.has(error?.name ?? "")) return explain(DEATH_MESSAGES[code]);

  const fatal = [...errors].filter(([, { isFatal }]) => isFatal);
  const deadCount = unhandledDeadChildren(task, errors);
  if (fatal.length === 0 && deadCount === 0) return explain(DEATH_MESSAGES[code]);
  const stepsText =
    fatal.length > 0 ? failedStepsText(fatal.map(([name]) => name)) : DEATH_MESSAGES[code];
  const childrenText =
    deadCount === 0
      ? ""
      : `, and ${deadCount} of its children ${deadCount === 1 ? "is" : "are"} dead`;
  const isHandled = fatal.some(([, one]) => one.isHandled);
  if (deadCount === 0 && !isHandled) return explain(stepsText, `taskmesh retry ${id}`);
  const caveats = isHandled ? [reason("error_handled", HANDLED_MESSAGE)] : [];
  return [...explain(stepsText + childrenText, `taskmesh retry ${id} --failed`), ...caveats];
}

export function rollbackReasons({ id, rollback }: Task): Reason[] {
  if (rollback === undefined) return [];
  const [cause, status] =
    rollback.status === TaskStatus.DEAD ? ["failed", "dead"] : ["was cancelled", "cancelled"];
  if (rollback.state === "finished") return [reason("rolled_back", ROLLED_BACK_MESSAGE)];
  if (rollback.state === "active")
    return [
      reason(
        "rolling_back",
        `it ${cause} and is rolling back: it becomes ${status} once its undos have run`,
      ),
    ];
  const message = `it ${cause}, but some of its steps are not undone: a retry continues the rollback, and leaves it ${status}; ${REVERSAL_WARNING}`;
  return [reason("undo_failed", message, { command: `taskmesh retry ${id}` })];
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

function failedStepsText(names: readonly string[]): string {
  return `step${names.length === 1 ? "" : "s"} ${listText(names, (name) => JSON.stringify(name))} failed`;
}

/** A lower bound, because a child whose error was handled may be cancelled. An exact count would read every child. */
function unhandledDeadChildren({ children, externalId }: Task, errors: FinalErrors): number {
  // A framework has its own rules for the children of its jobs.
  if (children === undefined || externalId !== undefined) return 0;
  const invoked = [...errors].filter(([name]) => name.startsWith("child:"));
  const fatalCount = invoked.filter(([, one]) => one.isFatal && !one.isReplaced).length;
  return Math.max(
    Math.min(fatalCount, children.dead),
    children.dead - (invoked.length - fatalCount),
  );
}
