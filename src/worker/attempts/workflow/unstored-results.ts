// A step whose result cannot be stored has still taken effect. Its `unstored:` marker stops the task until an operator
// decides to run the step again.
import { ChildFailedError } from "../handler.js";
import { describeThrown } from "../outcome.js";
import type { RunState } from "../replay/run-state.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StepLog } from "../steps/step-log.js";
import { UnstorableResultError } from "./final-errors.js";

export interface Unstored {
  /** The outermost step. */
  readonly step: string;
  readonly reason: string;
}

export function storeUnstored(run: RunState, step: string, cause: unknown): Promise<number> {
  const value = JSON.stringify({ step, reason: describeThrown(cause) } satisfies Unstored);
  return run.log.appendMarker(`unstored:${run.fence}:${tryIdOf(step, 0)}`, value);
}

/** Whether a child has died of such a result, or of its own. */
export function hasLostResult(error: Error): boolean {
  const name = error instanceof ChildFailedError && error.errorName;
  return name === "UnusableResult" || name === "UnstorableResultError";
}

/** Those since the last `retry --failed`. */
export function unstoredIn(log: StepLog): (Unstored & { readonly id: string })[] {
  return [...log.markers("unstored:")]
    .filter(([, { position }]) => position > log.lastPositionOf("rerun:"))
    .map(([id, { value = "" }]) => ({ id, ...(JSON.parse(value) as Unstored) }));
}

export function unstorableError({ options }: RunState, reason: string): Error {
  // A child's error has the same advice.
  return new UnstorableResultError(
    `${reason.replace(/\. The step has taken effect.*/s, "")}. The step has taken effect. Make it return only the data that you need. ` +
      `If it has an undo, reverse it yourself, because it gets a new key. To run it again, run: taskmesh retry ${options.task.id} --failed`,
  );
}
