// Stops a task that would otherwise continue or finish with an effect that is unknown or repeated.
import { idOf } from "../../../contract/workflow/journal.js";
import { resolveCommand } from "../../../contract/workflow/rollback-plan.js";
import { CallStatus, FactType, Reversal } from "../../../gen/mesh/v1/workflow.js";
import { describeThrown } from "../outcome.js";
import type { Run } from "./run.js";
import type { Scope } from "./scope.js";

/** Records that the scope has acted on its failures, which a retry must then leave as they are. */
export function recordSeen(scope: Scope): void {
  if (scope.unseen.length === 0 || scope.run.rollback !== undefined || !checkCaught(scope)) return;
  for (const failed of scope.unseen.splice(0)) failed.record(FactType.SEEN);
}

/** Call it when the handler has thrown. */
export function recordFatal(run: Run, error: unknown): void {
  const failed = run.failuresIn(error);
  const final = failed.find((one) => one.reversal === Reversal.FINAL && !one.recorded?.isResolved);
  if (final === undefined || !run.hasUndos) for (const one of failed) one.record(FactType.FATAL);
  else
    final.stop(
      `${final.label} is final and has failed (${describeThrown(final.failure?.error)}), so nothing before it was ` +
        `undone: fix it and retry the task, or roll back with ${final.resolveCommand} --not-done`,
    );
}

/** Call it when the handler has returned. A step that a deploy has renamed may have lost its undo too. */
export function checkReturn(run: Run): void {
  if (!checkCaught(run.top)) return;
  const skipped = run.ledger.calls.find(
    ({ kind, name, status, reversal }) =>
      reversal === Reversal.UNDO &&
      status === CallStatus.COMPLETED &&
      !run.reached.has(idOf(kind, name)),
  );
  if (skipped === undefined || skipped.isResolved) return;
  const added = [...run.effects.values()].find(
    ({ isInserted, recorded }) => (recorded?.isInserted ?? isInserted) && !recorded?.isResolved,
  );
  if (added === undefined) return;
  run.stopAt(
    skipped,
    `step "${skipped.name}" has an undo and is no longer called, and ${added.label} was added, so its effect may have ` +
      `happened twice: check that, reverse one of them if so, and run ${resolveCommand(run.host.taskId, skipped.name)} --not-done`,
  );
}

/** Returns false if it has stopped the task. A fallback could add a second effect to one that is unknown. */
function checkCaught({ unseen }: Scope): boolean {
  const unknown = unseen.find(
    ({ isUncertain, reversal, recorded }) =>
      isUncertain &&
      (reversal === Reversal.UNDO || reversal === Reversal.FINAL) &&
      !recorded?.isResolved,
  );
  unknown?.stop(
    `${unknown.label} may have taken effect, but has no result: check it, and run ${unknown.resolveCommand} with --done ` +
      "and its --value, or with --not-done. A retry calls it again with the same key",
  );
  return unknown === undefined;
}
