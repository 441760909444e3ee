// Decides which try of a step a chunk of live output belongs to. A listener keeps the context of the step that opened
// its socket or subprocess, whichever step it reports on.
import { executionAsyncId, executionAsyncResource } from "node:async_hooks";
import type { StepTry } from "./step-try.js";

export type ChunkOwner =
  /** `stepTry` is undefined for the code between steps. */
  | { readonly kind: "known"; readonly stepTry: StepTry | undefined }
  /** Any of the running tries. */
  | { readonly kind: "shared" }
  /** Its context is a try that has failed, whose output is replaced. A listener may be reporting on another. */
  | { readonly kind: "dropped"; readonly isMissed: boolean };

export type TryEnding = "completed" | "failed" | "retried";

export class RunningTries {
  /** Called if a try is repeated although its chunks may be among those of another. */
  onMixedRetry: (() => void) | undefined;
  /** Each with the number of guesses at its start. */
  readonly #running = new Map<StepTry, number>();
  readonly #failed = new WeakSet<StepTry>();
  /** The chunks whose owner was not certain. */
  #guesses = 0;

  add(stepTry: StepTry): void {
    this.#running.set(stepTry, this.#guesses);
  }

  remove(stepTry: StepTry, ending: TryEnding): void {
    if (ending === "retried" && this.#running.get(stepTry) !== this.#guesses) this.onMixedRetry?.();
    if (ending !== "completed") this.#failed.add(stepTry);
    this.#running.delete(stepTry);
  }

  /** @param context the try in whose async context the chunk is written */
  ownerOf(context: StepTry | undefined): ChunkOwner {
    const isCallback = executionAsyncId() !== 0 && !(executionAsyncResource() instanceof Promise);
    const isOver = context?.isLive === false;
    if (isOver && (context.isDiscarded || context.wasGivenUp || this.#failed.has(context)))
      return { kind: "dropped", isMissed: isCallback };
    if (!isOver && (!isCallback || context?.isStarting === true))
      return { kind: "known", stepTry: context };
    const [first, second] = this.#innermost();
    if (first === undefined) return { kind: "known", stepTry: undefined };
    if (first !== context || second !== undefined) this.#guesses += 1;
    if (context !== undefined && !isOver) return { kind: "known", stepTry: context };
    return second === undefined ? { kind: "known", stepTry: first } : { kind: "shared" };
  }

  /** The running tries that do not enclose another. */
  #innermost(): IteratorObject<StepTry> {
    return this.#running
      .keys()
      .filter(
        (one) => one.isLive && !one.scope.open.values().some((call) => call.kind === one.step.kind),
      );
  }
}
