// Decides whether a child's position has shifted between runs, using the task's recorded steps and repeated
// runs of the handler.
import { StepKind } from "../../gen/mesh/v1/steps.js";
import type { Evidence, Submission } from "./child-matching.js";
import { type RecordedCall, recordedCalls } from "./divergence.js";
import type { ExistingChild } from "./mesh-requests.js";
import { ReplayDivergedError } from "./replay.js";
import type { RunState } from "./run-state.js";

/**
 * How many consecutive runs must show the same shift. Random data can look like a shift, but rarely like the
 * same one this often.
 */
const REQUIRED_CONFIRMATIONS = 3;
/** The marker of a failed submission, whose child a later run may add. */
export const REJECTED_CHILD_MARKER = "rejected-child";

/**
 * The fingerprints of the contradictions so far. They are keyed by the attempt's signal, which outlives a
 * restart, and then by child type and step.
 */
const contradictions = new WeakMap<AbortSignal, Map<string, string[]>>();

export class ChildEvidence implements Evidence<Submission> {
  readonly #run: RunState;
  readonly #type: string;
  readonly #step: string | undefined;
  #recorded: readonly RecordedCall[] | undefined;
  readonly #isReliable = new Map<RecordedCall, boolean>();

  /**
   * @param step the step that submits the children, if any. The record does not show what happens inside a
   *   step.
   */
  constructor(run: RunState, type: string, step: string | undefined) {
    this.#run = run;
    this.#type = type;
    this.#step = step;
  }

  isLater({ deliveriesBefore }: Submission, child: ExistingChild): boolean {
    const { calls } = this.#run;
    const next = this.#firstCallAfter(child);
    if (next === undefined) return false;
    // A stored result arrives immediately, and may overtake the I/O of a parallel branch.
    if (next.label.startsWith("step ") && calls.hasUnprompted) return false;
    return calls.deliveryOrdinalOf(`${next.count} ${next.label}`) <= deliveriesBefore;
  }

  wasLast(child: ExistingChild): boolean {
    const { calls, log } = this.#run;
    const next = this.#firstCallAfter(child);
    if (next === undefined || calls.hasUnprompted) return false;
    if (log.findMarker(REJECTED_CHILD_MARKER) !== undefined) return false;
    return !calls.wasCalled(`${next.count} ${next.label}`);
  }

  tolerates(fingerprint: string): boolean {
    const { signal } = this.#run.options.store;
    const subjects = contradictions.get(signal) ?? new Map<string, string[]>();
    const subject = JSON.stringify([this.#type, this.#step]);
    const fingerprints = [...(subjects.get(subject) ?? []), fingerprint];
    contradictions.set(signal, subjects.set(subject, fingerprints));
    if (new Set(fingerprints).size > 1) return true;
    if (fingerprints.length < REQUIRED_CONFIRMATIONS) this.#run.restart();
    else this.#run.diverge(shiftedChildError(this.#type));
    return false;
  }

  /** The first step or wait that was recorded after the child was created. */
  #firstCallAfter({ createdAtMs }: ExistingChild): RecordedCall | undefined {
    const { log, failures } = this.#run;
    if (this.#step !== undefined) return undefined;
    const next = (this.#recorded ??= recordedCalls(log)).find(
      ({ step }) =>
        (step.kind === StepKind.RUN ? (step.finishedAtMs ?? 0) : step.startedAtMs) > createdAtMs,
    );
    if (next === undefined) return undefined;
    const { name, position } = next.step;
    // The handler may have submitted the child between two calls of a step, or on a branch that was voided.
    const isReliable =
      this.#isReliable.get(next) ??
      !(failures.hasFailedBefore(name) || failures.isRetriedBefore(position));
    this.#isReliable.set(next, isReliable);
    return isReliable ? next : undefined;
  }
}

function shiftedChildError(type: string): Error {
  return new ReplayDivergedError(
    `ctx.submit("${type}") could skip a child or run it twice: this replay submits the children of that ` +
      "type at other positions than an earlier run did. Give an added child a { key }, " +
      "or let such tasks finish on the earlier code",
  );
}
