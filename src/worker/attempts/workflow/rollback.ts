// Follows the mesh's plan for a rollback. The replay only collects the undo functions, and finishes the started calls.
import { idOf, UNDO_PREFIX } from "../../../contract/workflow/journal.js";
import { resolveCommand } from "../../../contract/workflow/rollback-plan.js";
import {
  CallKind,
  type CallName,
  Reversal,
  type RollbackPlan,
} from "../../../gen/mesh/v1/workflow.js";
import { TaskSnoozed } from "../handler.js";
import { parseResult } from "./arguments.js";
import type { Operation, Thrown } from "./operation.js";
import type { Run } from "./run.js";
import type { StepFunction } from "./step-try.js";
import { Undo } from "./step.js";

export class Rollback {
  /** The replay is over, and further calls of the handler are ignored. */
  isUndoing = false;
  readonly #run: Run;
  readonly #unfinished: ReadonlySet<string>;
  /** The calls of the plan that the replay has not made yet. */
  readonly #unreached: Set<string>;
  /** Undefined if it must be read again. */
  #plan: RollbackPlan | undefined;

  constructor(run: Run, { unfinished, undos, stop }: RollbackPlan) {
    this.#run = run;
    this.#unfinished = new Set(unfinished.map(idOfCall));
    // A deploy may have declared the step at which the plan stops.
    const undeclared = stop === undefined || stop.kind === CallKind.UNDO ? [] : [stop];
    this.#unreached = new Set([...unfinished, ...undos, ...undeclared].map(idOfCall));
  }

  /** Whether it must wait for the handler's own work, because more recorded calls follow that. */
  get needsReplay(): boolean {
    const { top, items } = this.#run;
    if (this.isUndoing) return false;
    return this.#unreached.size > 0 || [top, ...items].some((scope) => scope.isBeforePosition);
  }

  onReached({ id }: Operation): void {
    this.#unreached.delete(id);
  }

  mustFinish({ id }: Operation): boolean {
    return this.#unfinished.has(id);
  }

  /** An ordinary step that a deploy has added runs if it stands between the replay and a call of the plan. */
  mayStart(operation: Operation): boolean {
    const { kind, isInserted, reversal } = operation;
    if (this.mustFinish(operation)) return true;
    const isOrdinary = reversal !== Reversal.UNDO && reversal !== Reversal.FINAL;
    return kind === CallKind.STEP && isInserted && isOrdinary && this.#unreached.size > 0;
  }

  /**
   * Takes the next action. Call it whenever the run is idle.
   * @param thrown by the handler, if it has
   */
  advance(thrown: Thrown | undefined): void {
    const [run, plan] = [this.#run, this.#plan];
    this.isUndoing = true;
    if (plan === undefined) run.track(this.#readPlan());
    else if (plan.unfinished[0] !== undefined) this.#giveUp(plan.unfinished[0], thrown);
    else if (plan.stop === undefined) this.#undoNext(plan, thrown);
    else if (this.#unreached.has(idOfCall(plan.stop)) && this.#failsAttempt(thrown)) return;
    else run.obey(plan.stop);
  }

  async #readPlan(): Promise<void> {
    await this.#run.sync(true);
    const plan = this.#run.ledger.response?.rollback;
    if (plan === undefined) throw new Error("the mesh no longer lists the task's rollback");
    this.#plan = { ...plan, undos: plan.undos.toReversed() };
  }

  #undoNext({ undos, isFinal }: RollbackPlan, thrown: Thrown | undefined): void {
    const [run, next] = [this.#run, undos.pop()];
    const effect = next && run.effects.get(idOfCall(next));
    const undo = effect?.policy.undo;
    if (next === undefined)
      run.snooze(0, { rolledBack: true, isFinal, knownEvents: run.ledger.response?.knownEvents });
    else if (effect === undefined || undo === undefined)
      this.#giveUp({ kind: CallKind.UNDO, name: next.name }, thrown);
    else if (run.host.shouldYield()) run.snooze(0);
    else {
      const result = effect.result ?? effect.recorded?.value;
      // Its result is not stored, so it cannot be too large.
      const fn: StepFunction = async (step) => {
        await undo(parseResult(result), step);
      };
      new Undo(effect, fn, () => (this.#plan = undefined)).start();
    }
  }

  #giveUp({ kind, name }: CallName, thrown: Thrown | undefined): void {
    const run = this.#run;
    if (this.#failsAttempt(thrown) || run.checkLoss()) return;
    const isUndo = kind === CallKind.UNDO;
    const resolve = resolveCommand(run.host.taskId, isUndo ? UNDO_PREFIX + name : name);
    const remedy = isUndo
      ? `make sure that its effect is reversed, and run ${resolve} --done`
      : `check it, and run ${resolve} with --done and its --value, or with --not-done`;
    run.stopAt(
      { kind, name },
      `the rollback needs ${isUndo ? "the undo of " : ""}step "${name}", but the replay has not reached it: restore that code, or guard ` +
        `any added step with ctx.patched, and retry the task. Or ${remedy}`,
    );
  }

  /** An error outside steps may be transient, so the next attempt may get further. Returns whether it has ended the run. */
  #failsAttempt(thrown: Thrown | undefined): boolean {
    const run = this.#run;
    if (thrown === undefined || run.failuresIn(thrown.error).length > 0) return false;
    if (thrown.error instanceof TaskSnoozed) run.snooze(thrown.error.snoozeMs);
    else run.fail(thrown.error);
    return true;
  }
}

function idOfCall({ kind, name }: CallName): string {
  return idOf(kind, name);
}
