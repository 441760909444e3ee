// Stores the errors of a workflow's steps. The markers of one try share its ID:
// - `failed:` holds the error.
// - `final:` shows that the step stopped retrying. Every replay gets this error, even under another policy.
// - `handled:` shows that the handler made a call after it received the error. That call may be a compensation.
// - `ended:` shows that the task died with the error. If it is not handled, an operator's retry runs the step again.
import { NonRetryableError } from "../handler.js";
import { failureOf } from "../outcome.js";
import { type Call, labelOf, ReplayDivergedError } from "../replay/calls.js";
import type { ErrorRules, RunState } from "../replay/run-state.js";
import {
  type RestoredError,
  restoreError,
  serializeError,
  sourcesOf,
  tryIdOf,
} from "../steps/step-errors.js";
import type { StepScope } from "../steps/step-function.js";

const MAX_NAMED_CALLS = 5;

export interface FinalError extends Partial<RestoredError> {
  readonly step: string;
  readonly id: string;
  readonly error: unknown;
  readonly position: number;
}

export class FinalErrors implements ErrorRules {
  readonly #run: RunState;
  /** The number of failed tries, by step. */
  readonly #counts = new Map<string, number>();
  /** The steps that had no stored result, by the key of their call. */
  readonly #steps = new Map<string, string>();
  readonly #received: FinalError[] = [];
  /** The received errors that no call of this run has followed, with the turn in which each arrived. */
  readonly #unhandled = new Map<FinalError, number>();
  /** The same for nested steps, with the try of the outer step that received each. */
  readonly #unhandledNested = new Map<FinalError, StepScope | undefined>();
  /** The final errors of this run, by step. The next try of an outer step receives them again. */
  readonly #finals = new Map<string, FinalError>();
  /** The IDs that this run has marked as handled. */
  readonly #handled = new Set<string>();

  constructor(run: RunState) {
    this.#run = run;
  }

  /** The ID of the step's latest failed try. */
  lastId(step: string): string {
    return tryIdOf(step, this.#countOf(step));
  }

  /** The failed tries since the step last got a full set of attempts. */
  usedAttempts(step: string): number {
    const count = this.#countOf(step);
    let used = 0;
    while (used < count && !this.#has("ended", tryIdOf(step, count - used))) used += 1;
    return used;
  }

  find(call: Call, step: string): FinalError | undefined {
    this.#steps.set(call.key, step);
    const final = this.#restore(step);
    if (final !== undefined) call.stored = this.#run.log.findMarker(`failed:${final.id}`);
    return final;
  }

  findNested(step: string): FinalError | undefined {
    return this.#finals.get(step) ?? this.#restore(step);
  }

  /** Counts the try synchronously, and resolves with the position of its error. */
  storeTry(step: string, error: unknown, durationMs: number): Promise<number> {
    this.#counts.set(step, this.#countOf(step) + 1);
    return this.#run.log.appendMarker(
      `failed:${this.lastId(step)}`,
      serializeError(error),
      durationMs,
    );
  }

  async storeFinal(step: string, error: unknown, durationMs: number): Promise<FinalError> {
    const stored = this.storeTry(step, error, durationMs);
    const id = this.lastId(step);
    const [position] = await Promise.all([stored, this.#run.log.appendMarker(`final:${id}`)]);
    const final = { step, id, error, position };
    this.#finals.set(step, final);
    return final;
  }

  onReceived(error: FinalError): void {
    this.#received.push(error);
    this.#unhandled.set(error, this.#run.turns.number);
  }

  onNestedReceived(error: FinalError): void {
    this.#received.push(error);
    this.#unhandledNested.set(error, this.#run.functions.scope);
  }

  onCall(call: Call): void {
    for (const [{ id }, turn] of this.#unhandled)
      this.#markHandled(id, this.#isNextOnBranch(turn) ? JSON.stringify(call.key) : "");
    this.#unhandled.clear();
  }

  /** Called when a step's function starts a step or submits a child. */
  onNestedCall(): void {
    for (const [error, scope] of this.#unhandledNested) {
      if (scope === this.#run.functions.scope) this.#markHandled(error.id, "");
      else if (scope?.isRunning === true) continue;
      this.#unhandledNested.delete(error);
    }
  }

  wrongBranchError(label: string): Error | undefined {
    for (const [{ id, step, noticedLoss }, turn] of this.#unhandled) {
      const [loss, nextCall] = [noticedLoss?.(), this.#run.log.findMarker(`handled:${id}`)?.value];
      if (loss === undefined || !nextCall || !this.#isNextOnBranch(turn)) continue;
      const expected = labelOf(JSON.parse(nextCall) as string);
      if (expected !== label)
        return new ReplayDivergedError(
          `this replay reached ${label} instead of ${expected}, after an error of step "${step}" that ${loss}`,
        );
    }
    return undefined;
  }

  isFinal(thrown: unknown): boolean {
    return thrown instanceof ReplayDivergedError || this.#causesOf(thrown).length > 0;
  }

  async onThrown(thrown: unknown, isOutermost: boolean): Promise<unknown> {
    if (!isOutermost) return thrown;
    const divergence = this.wrongBranchError("a throw");
    if (divergence !== undefined) return divergence;
    const causes = this.#causesOf(thrown);
    const { retryable, error } = failureOf(thrown);
    if (causes.length === 0 && retryable && !this.#run.options.task.isLastAttempt) return thrown;
    const ended = new Set([...causes, ...this.#unhandled.keys()].map(({ id }) => id));
    // This run may not have reached a nested step, or its outer step may have thrown another error.
    const storedIds = Array.from(this.#run.log.markers("final:"), ([id]) => id);
    for (const id of [...storedIds, ...Array.from(this.#finals.values(), (final) => final.id)])
      if (!this.#isHandled(id) && !this.#has("ended", id)) ended.add(id);
    // Parallel steps that were still retrying get new attempts too.
    for (const [key, step] of this.#steps)
      if (this.#run.calls.open.has(key) && this.#countOf(step) > 0) ended.add(this.lastId(step));
    await Promise.allSettled(Array.from(ended, (id) => this.#run.log.appendMarker(`ended:${id}`)));
    const repeated = causes.find(({ id }) => this.#has("ended", id));
    if (repeated === undefined) return thrown;
    const later = this.#run.calls.recorded
      .filter(({ step }) => step.position > repeated.position)
      .slice(0, MAX_NAMED_CALLS)
      .map(({ key }) => labelOf(key));
    return new NonRetryableError(
      `step "${repeated.step}" was not run again, because its error (${error.message}) was followed by ${later.join(", ") || "other calls"}. ` +
        "Retry with --from-step and the first step that was undone, or with this step if none was",
      { cause: thrown },
    );
  }

  #restore(step: string): FinalError | undefined {
    const id = this.lastId(step);
    if (!this.#has("final", id) || (this.#has("ended", id) && !this.#has("handled", id)))
      return undefined;
    const { position = 0, value = "{}" } = this.#run.log.findMarker(`failed:${id}`) ?? {};
    return { step, id, position, ...restoreError(value) };
  }

  #isHandled(id: string): boolean {
    return this.#handled.has(id) || this.#has("handled", id);
  }

  #markHandled(id: string, nextCall: string): void {
    const run = this.#run;
    if (this.#isHandled(id)) return;
    this.#handled.add(id);
    run.beforeNextEffect(run.log.appendMarker(`handled:${id}`, nextCall), "a caught error");
  }

  /** Whether the handler's current action is certain to be on the branch that received an error in that turn. */
  #isNextOnBranch(turn: number): boolean {
    return turn === this.#run.turns.number || !this.#run.calls.hasOverlapped;
  }

  #causesOf(thrown: unknown): FinalError[] {
    const sources = sourcesOf(thrown);
    return this.#received.filter(({ error }) => sources.has(error));
  }

  #countOf(step: string): number {
    let count = this.#counts.get(step) ?? 0;
    while (this.#has("failed", tryIdOf(step, count + 1))) count += 1;
    return count;
  }

  #has(marker: string, id: string): boolean {
    return this.#run.log.findMarker(`${marker}:${id}`) !== undefined;
  }
}
