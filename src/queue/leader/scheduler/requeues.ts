// Recognizes a transaction that fails an attempt and puts its task at the back of its rank. The leader can make that task
// pending without Redis, and so refill the slot in the same entry.
import type { LoggedTransaction } from "../../../gen/mesh/v1/command.js";
import { AttemptOutcome } from "../../../gen/mesh/v1/task.js";
import { endedByReport, isRollback } from "../../state/assignment-rules.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import { isById } from "../../task/define-transaction.js";
import { type PendingTask, pendingFromRelease } from "../../task/pending-task.js";

/** The task, which still has the place of its last attempt. */
export type Requeue = PendingTask & { readonly place: string };

/** @param rerankedIndex the last entry that may have changed the rank of a running task */
export function requeueOf(
  { queue, ending, changes }: LoggedTransaction,
  table: Pick<AssignmentTable, "get">,
  rerankedIndex: number,
): Requeue | undefined {
  if (ending?.$case !== "finish" || ending.value.outcome?.$case !== "retry") return undefined;
  const running = endedByReport(table, ending.value);
  const [only, ...others] = changes.filter(
    ({ kind }) => kind?.$case !== "set" && kind?.$case !== "publish",
  );
  if (running?.assignment.place === undefined || isRollback(running)) return undefined;
  if (only?.kind?.$case !== "edit" || others.length > 0) return undefined;
  const { task: ref, rank, placement, detaches, data, priority, parentage } = only.kind.value;
  const { taskId, attempt, place } = running.assignment;
  const isOwn =
    ref?.id === taskId && isById(ref) && (ref.queue || queue) === queue && ref.states.length === 0;
  const isAtBack = placement?.kind?.$case === "front" && !placement.kind.value;
  const onlyMoves = !detaches && (data ?? priority ?? rank ?? parentage) === undefined;
  if (!isOwn || !isAtBack || !onlyMoves || running.fence <= rerankedIndex) return undefined;
  const task = pendingFromRelease(running, { reason: AttemptOutcome.FAILED });
  return { ...task, attempts: attempt, place };
}
