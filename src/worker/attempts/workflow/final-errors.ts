// Stores the errors of a workflow's steps. The markers of one try share its ID:
// - `failed:` holds the error.
// - `final:` shows that the step stopped retrying. Every replay gets this error, even under another policy.
// - `handled:` shows that the handler made a call after it received the error. That call may be a compensation.
// - `ended:` shows that the task died with the error. If it is not handled, an operator's retry runs the step again.
//   Otherwise that takes a later `rerun:` marker, which the mesh adds for `retry --failed`. A rollback suffices if
//   the marker's value is true, which means that no later call can have been a hand-written compensation.
import { NonRetryableError } from "../handler.js";
import type { Inference, Received } from "../inference/inference.js";
import { failureOf } from "../outcome.js";
import { type Call, labelOf, ReplayDivergedError } from "../replay/calls.js";
import type { Caller, ErrorRules, RunState } from "../replay/run-state.js";
import {
  type RestoredError,
  restoreError,
  serializeError,
  sourcesOf,
  tryIdOf,
} from "../steps/step-errors.js";
import { unobserved } from "../steps/timer-hook.js";
import { childrenHint, isRetried } from "./retry-gaps.js";
import type { Sequence } from "./sequence.js";

export interface FinalError extends Partial<RestoredError> {
  readonly step: string;
  readonly id: string;
  readonly error: unknown;
  readonly position: number;
}

/** A rollback has not undone every step. */
export class UndoFailedError extends Error {
  override readonly name = "UndoFailedError";
}

/** A result that a retry would keep refers to something that a rollback has undone. */
export class StaleResultError extends Error {
  override readonly name = "StaleResultError";
}

/** A step has taken effect, but its result cannot be stored. */
export class UnstorableResultError extends Error {
  override readonly name = "UnstorableResultError";
}

export class FinalErrors implements ErrorRules {
  /** The steps whose errors have made the task dead. */
  failedSteps: readonly string[] = [];
  readonly #received: Received[] = [];
  readonly #inference: Inference | undefined;
  readonly #run: RunState;
  /** The number of failed tries, by step. */
  readonly #counts = new Map<string, number>();
  /** The steps that had no stored outcome. */
  readonly #started = new Map<Call, string>();
  /** The received errors that no call of their sequence has followed. */
  readonly #unhandled = new Set<FinalError & Received>();
  /** The final errors of this run, by step. The next try of an outer step receives them again. */
  readonly #finals = new Map<string, FinalError>();
  /** The IDs that this run has marked as handled. */
  readonly #handled = new Set<string>();

  constructor(run: RunState, inference: Inference | undefined) {
    this.#inference = inference;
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

  nextId(step: string): string {
    return tryIdOf(step, this.#countOf(step) + 1);
  }

  find(step: string): FinalError | undefined {
    return this.#finals.get(step) ?? this.#restore(step);
  }

  /** Called for a step that has no stored outcome. Returns whether it has had a final error before. */
  onStart(call: Call, step: string): boolean {
    this.#started.set(call, step);
    return this.retriedId(step) !== undefined;
  }

  /** The ID of the step's last final error that an operator has retried. */
  retriedId(step: string): string | undefined {
    const id = tryIdOf(step, this.#countOf(step) - this.usedAttempts(step));
    return this.#has("final", id) ? id : undefined;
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
    const [position] = await unobserved.all([stored, this.#run.log.appendMarker(`final:${id}`)]);
    const final = { step, id, error, position };
    this.#finals.set(step, final);
    return final;
  }

  /** Lets a retry discard the step's final error, unless it was handled. @param error default: the stored one */
  storeEnded(step: string, error?: unknown): Promise<unknown> {
    const stored = error === undefined ? undefined : this.storeFinal(step, error, 0);
    const id = this.lastId(step);
    const isOpen = !this.#isHandled(id) && !this.#has("ended", id);
    return unobserved.all([stored, isOpen ? this.#run.log.appendMarker(`ended:${id}`) : undefined]);
  }

  hasFailed(step: string): boolean {
    return this.#countOf(step) > 0;
  }

  hasFinal(step: string): boolean {
    return this.#has("final", this.lastId(step));
  }

  onReceived(error: FinalError, sequence: Sequence): void {
    const received = { ...error, sequence, turn: sequence.turns.number };
    sequence.inference?.onError(received);
    this.#received.push(received);
    this.#unhandled.add(received);
  }

  /** @param call undefined for a submission inside a step */
  onCall(call: Call | undefined, caller: Caller): void {
    const errors = this.#unhandledBy(caller);
    this.#inference?.blame.onCall(call, errors);
    for (const error of errors) {
      const isNext = call !== undefined && isNextOnBranch(error);
      this.#markHandled(error.id, isNext ? JSON.stringify(call.key) : "");
      this.#unhandled.delete(error);
    }
  }

  wrongBranchError(label: string, caller: Caller): Error | undefined {
    for (const error of this.#unhandledBy(caller)) {
      const { id, step, noticedLoss } = error;
      const [loss, nextCall] = [noticedLoss?.(), this.#run.log.findMarker(`handled:${id}`)?.value];
      if (loss === undefined || !nextCall || !isNextOnBranch(error)) continue;
      const expected = labelOf(JSON.parse(nextCall) as string);
      if (expected !== label)
        return new ReplayDivergedError(
          `this replay reached ${label} instead of ${expected}, after an error of step "${step}" that ${loss}`,
        );
    }
    return undefined;
  }

  isFinal(thrown: unknown): boolean {
    return (
      thrown instanceof ReplayDivergedError ||
      thrown instanceof StaleResultError ||
      thrown instanceof UndoFailedError ||
      thrown instanceof UnstorableResultError ||
      this.#causesOf(thrown).length > 0
    );
  }

  isFromNested(step: string, error: unknown): boolean {
    return this.#received.some((one) => one.error === error && one.sequence.scope?.name === step);
  }

  async onThrown(thrown: unknown, isOutermost: boolean): Promise<unknown> {
    const run = this.#run;
    if (!isOutermost) return thrown;
    const divergence = this.wrongBranchError("a throw", run);
    if (divergence !== undefined) return divergence;
    const causes = this.#causesOf(thrown);
    const { retryable, error } = failureOf(thrown);
    if (causes.length === 0 && retryable && !run.isLastAttempt) return thrown;
    const blamed = this.#inference?.blame.find(thrown) ?? causes;
    this.failedSteps = blamed.map(({ step }) => step);
    await this.endUnhandled(blamed.map(({ id }) => id));
    const repeated = causes.find(({ id }) => this.#has("ended", id));
    if (repeated === undefined) return thrown;
    const next = run.log.findMarker(`handled:${repeated.id}`)?.value;
    const command = `taskmesh retry ${run.options.task.id}`;
    return new NonRetryableError(
      `step "${repeated.step}" was not run again, because its error (${error.message}) was followed by ${next ? labelOf(JSON.parse(next) as string) : "other calls"}. ` +
        childrenHint(run.log) +
        `If that undid earlier steps, run "${command} --from-step STEP" with the first undone step. ` +
        `Otherwise, run only the failed steps again: ${command} --failed`,
      { cause: thrown },
    );
  }

  /** Called when the task dies. It also ends the tries with these IDs. */
  async endUnhandled(ids: readonly string[] = []): Promise<void> {
    const { log } = this.#run;
    const ended = new Set(ids);
    // This run may not have reached a nested step, or its outer step may have thrown another error.
    const storedIds = Array.from(log.markers("final:"), ([id]) => id);
    for (const id of [...storedIds, ...Array.from(this.#finals.values(), (final) => final.id)])
      if (!this.#isHandled(id) && !this.#has("ended", id)) ended.add(id);
    // Parallel steps that were still retrying get new attempts too.
    for (const [call, step] of this.#started)
      if (call.isSettling !== true && this.#countOf(step) > 0) ended.add(this.lastId(step));
    const uncompensated = new Set(this.#inference?.blame.uncompensated.map(({ id }) => id));
    await unobserved.allSettled(
      Array.from(ended, (id) =>
        log.appendMarker(`ended:${id}`, uncompensated.has(id) ? "true" : ""),
      ),
    );
  }

  /** The errors that `thrown` is or wraps. */
  #causesOf(thrown: unknown): Received[] {
    const sources = sourcesOf(thrown);
    return this.#received.filter(({ error }) => sources.has(error));
  }

  #unhandledBy({ turns }: Caller): (FinalError & Received)[] {
    return [...this.#unhandled].filter(({ sequence }) => sequence.turns === turns);
  }

  #restore(step: string): FinalError | undefined {
    const id = this.lastId(step);
    const { log } = this.#run;
    if (!this.#has("final", id) || isRetried(log, id)) return undefined;
    const { position = 0, value = "{}" } = log.findMarker(`failed:${id}`) ?? {};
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

  #countOf(step: string): number {
    let count = this.#counts.get(step) ?? 0;
    while (this.#has("failed", tryIdOf(step, count + 1))) count += 1;
    return count;
  }

  #has(marker: string, id: string): boolean {
    return this.#run.log.findMarker(`${marker}:${id}`) !== undefined;
  }
}

/** Whether the current action is certain to be on the branch that received the error. */
export function isNextOnBranch({ turn, sequence }: Received): boolean {
  return turn === sequence.turns.number || !sequence.calls.hasOverlapped;
}
