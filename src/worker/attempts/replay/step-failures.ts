// Stores the errors of a plain handler's steps. Each is stored before the handler sees it, so a replay takes the same branch.
//
// The markers of one failure share its ID:
// - `failed:` holds the error.
// - `caught:` names the call with which the handler continued.
// - `rethrown:` voids the error, because it failed the attempt. The next attempt runs the step again.
// - `unclear:` lists later calls that may belong to other branches. A replay delivers the error after them, and
//   voids it if the handler has made them all without it.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { NonRetryableError } from "../handler.js";
import {
  LOST_CLASS,
  type RestoredError,
  restoreError,
  serializeError,
  sourcesOf,
  tryIdOf,
} from "../steps/step-errors.js";
import type { StepLog } from "../steps/step-log.js";
import { type Call, type Calls, isStep, labelOf, ReplayDivergedError } from "./calls.js";
import type { Turns } from "./turns.js";

/** An error that more calls have followed counts as caught. */
const MAX_LATER_CALLS = 1_000;

export interface Failure extends Partial<RestoredError> {
  readonly call: Call;
  readonly step: string;
  readonly id: string;
  readonly error: unknown;
  readonly position: number;
  /** How many times the handler received this error again without the step being run again. */
  repeats?: number;
  /** The turn in which the handler received the error. */
  turn?: number;
  /** Whether the handler continued with something other than a retry. */
  hasMovedOn?: boolean;
}

export class StepFailures {
  readonly #log: StepLog;
  readonly #calls: Calls;
  readonly #turns: Turns;
  /** The number of stored failures that this run has consumed, by step. */
  readonly #counts = new Map<string, number>();
  readonly #latest = new Map<string, Failure>();
  /** This run's failures that have not been voided. */
  readonly #active = new Set<Failure>();
  /** Those that are not known to be caught, with the keys of the calls since. */
  readonly #uncaught = new Map<Failure, string[]>();
  /** The last errors of steps that have used all their attempts, with the names of those steps. */
  readonly #finalErrors = new Map<unknown, string>();

  constructor(log: StepLog, calls: Calls, turns: Turns) {
    this.#log = log;
    this.#calls = calls;
    this.#turns = turns;
  }

  /** Returns the error of this call of the step, if an earlier run stored one. */
  async find(call: Call, step: string): Promise<Failure | undefined> {
    for (;;) {
      const marker = this.#log.findMarker(
        `failed:${tryIdOf(step, (this.#counts.get(step) ?? 0) + 1)}`,
      );
      call.stored = marker;
      if (marker === undefined) return undefined;
      const id = this.#nextId(step);
      const rethrown = this.#log.findMarker(`rethrown:${id}`);
      if (rethrown !== undefined) {
        const hasActed =
          this.#log.findMarker(`caught:${id}`) !== undefined &&
          this.#calls.recorded.some(
            (one) =>
              isStep(one) &&
              marker.position < one.step.position &&
              one.step.position < rethrown.position,
          );
        if (hasActed) this.#log.addNotice("step-rerun", step);
        continue;
      }
      const unclear = this.#log.findMarker(`unclear:${id}`);
      if (unclear !== undefined) {
        await this.#turns.waitForTurn(call, unclear.position);
        const laterCalls = JSON.parse(unclear.value ?? "") as string[];
        if (laterCalls.every((key) => this.#calls.wasCalled(key))) {
          await this.#log.appendMarker(`rethrown:${id}`);
          continue;
        }
      }
      const { position, value = "{}" } = marker;
      return this.#track({ call, step, id, position, ...restoreError(value) });
    }
  }

  /** The step's last error, if an earlier run gave up there and this run is retrying instead. */
  abandoned(step: string): Failure | undefined {
    const last = this.#latest.get(step);
    const next = last && this.#recordedNext(last);
    return next === undefined || last?.hasMovedOn === true || this.#calls.wasCalled(next)
      ? undefined
      : last;
  }

  async store(call: Call, step: string, error: unknown, durationMs: number): Promise<Failure> {
    const id = this.#nextId(step);
    const position = await this.#log.appendMarker(
      `failed:${id}`,
      serializeError(error),
      durationMs,
    );
    return this.#track({ call, step, id, error, position });
  }

  onCall(call: Call): void {
    const { number, isPrompted } = this.#turns;
    for (const [failure, laterCalls] of this.#uncaught) {
      if (failure.turn === undefined) continue;
      const isDirect = failure.turn === number;
      if (isPrompted && !isDirect && laterCalls.push(call.key) <= MAX_LATER_CALLS) continue;
      this.#uncaught.delete(failure);
      const isRetry =
        call.label === failure.call.label || call.label.includes(RESERVED_STEP_PREFIX);
      if (isRetry || (!isDirect && this.#calls.hasOverlapped)) continue;
      failure.hasMovedOn = true;
      if (this.#recordedNext(failure) !== undefined) continue;
      const marker = this.#log.appendMarker(`caught:${failure.id}`, JSON.stringify(call.key));
      marker.catch(() => undefined);
    }
  }

  /** Returns an error if the handler has inspected an inexact copy of an error, and now does something new. */
  wrongBranchError(label: string): Error | undefined {
    for (const failure of this.#uncaught.keys()) {
      const [loss, expected] = [failure.noticedLoss?.(), this.#recordedNext(failure)];
      if (failure.turn !== this.#turns.number || loss === undefined || expected === undefined)
        continue;
      const known = [expected, failure.call.key, ...this.#calls.recorded.map(({ key }) => key)];
      if (known.some((key) => labelOf(key) === label)) continue;
      return new ReplayDivergedError(
        `this replay reached ${label} instead of ${labelOf(expected)}, after an error of ${failure.call.label} that ${loss}`,
      );
    }
    return undefined;
  }

  /** Records that the step has no attempts left, so the task must not retry it. */
  markExhausted({ error, step }: Failure): void {
    this.#finalErrors.set(error, step);
  }

  isFinal(thrown: unknown): boolean {
    return (
      this.#finalErrors.size > 0 &&
      [...sourcesOf(thrown)].some((error) => this.#finalErrors.has(error))
    );
  }

  async onThrown(thrown: unknown): Promise<unknown> {
    const missedCatch = this.#missedCatchError(thrown);
    if (missedCatch === undefined) await this.voidUnhandled(thrown);
    return missedCatch ?? thrown;
  }

  /** Returns an error to report instead, if the handler caught a step's error before but not on replay. */
  #missedCatchError(thrown: unknown): Error | undefined {
    const sources = sourcesOf(thrown);
    const missed = [...this.#uncaught.keys()].find((failure) => {
      const loss = failure.loss?.();
      // Reading a missing property may itself have thrown.
      if (loss === undefined || (loss === LOST_CLASS && !sources.has(failure.error))) return false;
      const unreached = this.#calls.lastUnreached?.step.position ?? -1;
      return (
        this.#recordedNext(failure) !== undefined ||
        (unreached > failure.position && !this.#calls.hasOverlapped)
      );
    });
    if (missed === undefined) return undefined;
    return new NonRetryableError(
      `the handler caught this error of step "${missed.step}" in an earlier run, but not on replay. ` +
        `The replayed error ${missed.loss?.()}`,
      { cause: thrown },
    );
  }

  /**
   * Voids the unhandled errors of a run that throws `thrown`. Any other error may have led to a fallback, which
   * a retry would duplicate.
   */
  async voidUnhandled(thrown: unknown): Promise<void> {
    const sources = sourcesOf(thrown);
    const finalSteps = new Set([...sources].map((error) => this.#finalErrors.get(error)));
    const writes = [...this.#active].flatMap((failure) => {
      const { id, error, step, position } = failure;
      const isRethrown = sources.has(error) || finalSteps.has(step);
      // A replay may fail before it reaches the call with which an earlier run continued.
      const isCaught =
        this.#recordedNext(failure) !== undefined ||
        (this.#log.steps.length > position &&
          (this.#calls.lastUnreached?.step.position ?? -1) > position);
      const laterCalls = isRethrown ? [] : isCaught ? undefined : this.#uncaught.get(failure);
      if (laterCalls === undefined) return [];
      this.#uncaught.delete(failure);
      if (laterCalls.length > 0)
        return this.#log.appendMarker(`unclear:${id}`, JSON.stringify(laterCalls));
      this.#active.delete(failure);
      return this.#log.appendMarker(`rethrown:${id}`);
    });
    // If a write fails, the next attempt replays the error and reaches this point again.
    await Promise.allSettled(writes);
  }

  /** Stores an error that no replay needs, for operators to see. */
  async storeVoided(step: string, error: unknown, durationMs: number): Promise<void> {
    let id = this.#nextId(step);
    while (this.#log.findMarker(`failed:${id}`) !== undefined) id = this.#nextId(step);
    await Promise.allSettled([
      this.#log.appendMarker(`failed:${id}`, serializeError(error), durationMs),
      this.#log.appendMarker(`rethrown:${id}`),
    ]);
  }

  #recordedNext({ id }: Failure): string | undefined {
    const value = this.#log.findMarker(`caught:${id}`)?.value;
    return value === undefined ? undefined : (JSON.parse(value) as string);
  }

  #track(failure: Failure): Failure {
    this.#latest.set(failure.step, failure);
    this.#active.add(failure);
    this.#uncaught.set(failure, []);
    return failure;
  }

  #nextId(step: string): string {
    const count = (this.#counts.get(step) ?? 0) + 1;
    this.#counts.set(step, count);
    this.#latest.delete(step);
    return tryIdOf(step, count);
  }
}
