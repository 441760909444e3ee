// Stores the errors of steps. Each is stored before the handler sees it, so a replay takes the same branch.
//
// When the attempt fails, a second marker voids (invalidates) the errors that the handler rethrew or that none
// of its calls depended on. The next attempt runs those steps again.
import { createHash } from "node:crypto";
import type { Call } from "./call-record.js";
import { NonRetryableError } from "./handler.js";
import { LOST_CLASS, restoreError, serializeError } from "./step-errors.js";
import type { StepLog } from "./step-log.js";

/** A longer step name is hashed to fit into the name of a marker. */
const MAX_PLAIN_NAME_LENGTH = 200;

export interface Failure {
  readonly call: Call;
  readonly step: string;
  readonly id: string;
  readonly error: unknown;
  /** See `RestoredError.loss`. */
  readonly loss?: () => string | undefined;
  readonly position: number;
  readonly atMs?: number | undefined;
  /** How many times the handler received this error again without the step being run again. */
  readonly repeats?: number;
  /** The turn in which the handler received the error. */
  turn?: number;
  /** Whether the handler made a call in that turn, or in a later one. */
  followedByCall?: "same-turn" | "later";
}

export class StepFailures {
  readonly #log: StepLog;
  /** The number of stored failures that this run has consumed, by step. */
  readonly #counts = new Map<string, number>();
  /** By step, the stored failure that its latest call received. */
  readonly #replayed = new Map<string, Failure>();
  /** This run's failures that have not been voided. */
  readonly #activeFailures = new Set<Failure>();
  /** Failures that the handler has received since its last call. */
  #recentFailures: Failure[] = [];
  /** The last errors of steps that have used all their attempts, with the names of those steps. */
  readonly #finalErrors = new Map<unknown, string>();
  /** The labels passed to `isFirstSinceError` since the handler last received an error. */
  #labelsSinceError: Set<string> | undefined;
  /** Whether the handler has received an error that is not in the record. */
  hasUnstoredError = false;

  constructor(log: StepLog) {
    this.#log = log;
  }

  /** True once for each label after each error, so that a batch of submissions needs one marker. */
  isFirstSinceError(label: string): boolean {
    if (this.#labelsSinceError?.has(label) !== false) return false;
    this.#labelsSinceError.add(label);
    return true;
  }

  /** Failures after which the handler made calls, but perhaps only in other branches. */
  get unconfirmed(): readonly Failure[] {
    return [...this.#activeFailures].filter(({ followedByCall }) => followedByCall === "later");
  }

  /** Whether an earlier run called the step, even if its error has been voided. */
  hasFailedBefore(step: string): boolean {
    return this.#log.findMarker(`failed:${idOf(step, 1)}`) !== undefined;
  }

  /** Whether an error that was stored before `position` has been voided, so that its step runs again. */
  isRetriedBefore(position: number): boolean {
    return [...this.#log.markers("rethrown:")].some(
      ([id]) => (this.#log.findMarker(`failed:${id}`)?.position ?? 0) < position,
    );
  }

  /** Returns the error of this call of the step, if an earlier run stored one. */
  find(call: Call, step: string): Failure | undefined {
    for (;;) {
      const marker = this.#log.findMarker(
        `failed:${idOf(step, (this.#counts.get(step) ?? 0) + 1)}`,
      );
      if (marker === undefined) return undefined;
      const id = this.#nextId(step);
      this.#replayed.delete(step);
      if (this.#log.findMarker(`rethrown:${id}`) !== undefined) continue;
      const { error, loss } = restoreError(marker.value ?? "{}");
      const { position, finishedAtMs: atMs } = marker;
      const failure = this.#track({ call, step, id, error, loss, position, atMs });
      this.#replayed.set(step, failure);
      return failure;
    }
  }

  /** The step's last recorded entry, if it is an error that this run has received. */
  lastReplayed(step: string): Failure | undefined {
    return this.#replayed.get(step);
  }

  repeat(call: Call, last: Failure): Failure {
    const failure = { ...last, call, repeats: (last.repeats ?? 0) + 1 };
    this.#replayed.set(last.step, failure);
    return failure;
  }

  async store(call: Call, step: string, error: unknown, durationMs: number): Promise<Failure> {
    const id = this.#nextId(step);
    this.#replayed.delete(step);
    const position = await this.#log.appendMarker(
      `failed:${id}`,
      serializeError(error),
      durationMs,
    );
    return this.#track({ call, step, id, error, position });
  }

  markDelivered(failure: Failure, turn: number): void {
    failure.turn = turn;
    this.#labelsSinceError = new Set();
    this.#recentFailures.push(failure);
  }

  /** Records that the handler made a call in `turn`. */
  recordCall(turn: number): void {
    if (this.#recentFailures.length === 0) return;
    for (const failure of this.#recentFailures)
      failure.followedByCall = failure.turn === turn ? "same-turn" : "later";
    this.#recentFailures = [];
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

  /** Returns an error to report instead, if the handler caught a step's error before but not on replay. */
  missedCatchError(
    thrown: unknown,
    hasUnreplayedAfter: (position: number) => boolean,
  ): Error | undefined {
    const sources = sourcesOf(thrown);
    const missed = this.#recentFailures.find(({ error, loss, position }) => {
      const lossReason = loss?.();
      // Reading a missing property may itself have thrown.
      const isCause = lossReason === LOST_CLASS ? sources.has(error) : lossReason !== undefined;
      return isCause && hasUnreplayedAfter(position);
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
  voidUnhandled(thrown: unknown): Promise<void> {
    const sources = sourcesOf(thrown);
    const finalSteps = new Set([...sources].map((error) => this.#finalErrors.get(error)));
    return this.voidFailures(
      [...this.#activeFailures].filter(
        ({ error, step, followedByCall }) =>
          followedByCall === undefined || sources.has(error) || finalSteps.has(step),
      ),
    );
  }

  async voidFailures(failures: readonly Failure[]): Promise<void> {
    for (const failure of failures) this.#activeFailures.delete(failure);
    this.#recentFailures = this.#recentFailures.filter((failure) =>
      this.#activeFailures.has(failure),
    );
    // If a write fails, the next attempt replays the error and reaches this point again.
    await Promise.allSettled(failures.map(({ id }) => this.#log.appendMarker(`rethrown:${id}`)));
  }

  #track(failure: Failure): Failure {
    this.#activeFailures.add(failure);
    return failure;
  }

  #nextId(step: string): string {
    const count = (this.#counts.get(step) ?? 0) + 1;
    this.#counts.set(step, count);
    return idOf(step, count);
  }
}

function idOf(step: string, count: number): string {
  const name =
    step.length > MAX_PLAIN_NAME_LENGTH ? createHash("sha256").update(step).digest("hex") : step;
  return `${count}:${name}`;
}

/** An error and all the errors that it wraps. */
function sourcesOf(thrown: unknown): ReadonlySet<unknown> {
  const sources = new Set([thrown]);
  for (const source of sources) {
    if (source instanceof Error && source.cause !== undefined) sources.add(source.cause);
    if (source instanceof AggregateError) for (const member of source.errors) sources.add(member);
  }
  return sources;
}
